"""The work of the commands that read run folders: list, show, report, compare and probe them."""
