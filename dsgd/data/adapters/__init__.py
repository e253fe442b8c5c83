"""Read a user's objects: data sets of torch and Hugging Face, and data frames."""
