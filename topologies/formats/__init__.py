"""Read graphs and mixing matrices from files; `files` chooses the reader by the ending."""
