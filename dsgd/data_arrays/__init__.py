"""Examples as arrays (`DataSet`), and the conversion of users' items, labels and tokens into them."""
