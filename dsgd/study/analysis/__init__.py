"""Load, select, compare, plot and tabulate the measurements of many runs."""
