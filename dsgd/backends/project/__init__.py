"""Send the user's project to the nodes of a Ray cluster, as the `working_dir` of Ray's runtime environment."""
