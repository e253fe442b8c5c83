"""One step, its messages and its simulated seconds. They need no data, so a run can count its steps by them."""
