"""The work of the commands that describe dsgd's parts, a graph, or the installation."""
