"""What a run learns from: its task and mini-batches, its loss, and its initial weights."""
