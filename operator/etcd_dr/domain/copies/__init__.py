"""Rules for a cluster that keeps its backups in several stores."""
