"""The situations of `upgrades_check.py`."""
