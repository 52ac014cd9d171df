"""The data owner's decisions and reports: importing under a policy, approving tasks, and the audit report."""
