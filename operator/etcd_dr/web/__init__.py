"""The status page, which shows at a glance whether each cluster is healthy and can be recovered.

- The page reads only the operator's in-memory `StatusBoard`. It puts no load on etcd or the store, and it works even if
  both are down.
- Each page shows the overall status first, followed by the reasons and the supporting data. All rendering happens on
  the server. A script in the browser refreshes the page by fetching it again.
- Text from stores, members and users is untrusted. Templates escape all values, including control characters, and the
  content security policy forbids inline scripts and styles.
- Authentication is required unless the server listens on a loopback address. Tokens never appear in URLs.
"""
