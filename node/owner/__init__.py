"""The data owner's operations and reports: importing under a policy, overviews and the audit report."""
