"""Find the runs in a folder, and load them as `Results`."""
