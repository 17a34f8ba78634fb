"""The routes of the store: keys, transactions, leases, locks and watches."""
