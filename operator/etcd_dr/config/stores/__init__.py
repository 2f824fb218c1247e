"""Store settings, with one module for each store type.

To add a store type, add a module here, a field in `StoreSection`, and a branch in `wiring.stores.open_store`. Store
settings contain only the paths of secret files and never the secrets themselves, so they are safe to print, compare and
log.
"""
