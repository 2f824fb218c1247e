"""The journals and the lock of recoveries. Workflows other than recovery also read them."""
