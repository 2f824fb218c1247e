"""Interrupts a recovery at each step with each event. Start reading at `test_interruptions.py`."""
