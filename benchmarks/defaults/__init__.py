"""Time whole jobs at dsgd's default settings, beside the script that a user would write."""
