"""Refuse a run that cannot work: by its settings alone (`constraints/`), or by its data, model or machine."""
