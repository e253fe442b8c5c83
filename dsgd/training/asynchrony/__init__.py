"""The steps of runs whose replicas do not wait for each other."""
