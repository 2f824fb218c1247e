"""The status page, which shows at a glance whether each cluster can be recovered.

- The page reads only the operator's in-memory `StatusBoard`. It puts no load on etcd or the store, and it works while
  both are down.
- Each page shows the verdict, then the reasons, then the evidence. All rendering happens on the server. The script
  refreshes a page by fetching it again.
- Text from stores, members and users is untrusted. Templates escape all values, including control characters, and the
  content security policy forbids inline scripts and styles.
- Authentication is required unless the page listens on a loopback address. Tokens never appear in URLs.
"""
