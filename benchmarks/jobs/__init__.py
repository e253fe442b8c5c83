"""Time whole jobs at their defaults: against one plain model, another simulator, and an earlier release."""
