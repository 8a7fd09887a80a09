"""The situations of `combinations_check.py`."""
