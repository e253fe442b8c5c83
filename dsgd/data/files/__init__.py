"""Read a user's files: CSV, parquet, NumPy and LIBSVM."""
