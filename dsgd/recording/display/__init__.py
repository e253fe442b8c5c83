"""Show the progress in a terminal or a notebook."""
