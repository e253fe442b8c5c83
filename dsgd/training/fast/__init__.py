"""Faster ways to take a step. None changes a result beyond rounding."""
