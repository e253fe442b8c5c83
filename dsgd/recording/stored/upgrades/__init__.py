"""Translate what a folder meant when it was written into today's terms, in memory. No upgrade writes a file."""
