"""Pay by cluster (BFLN), Shapley pay and reputation (Wang et al.), and task scheduling. Start at `round_pay`."""
