"""The check of `doctor` that an unprivileged node may use BBR."""

from collections.abc import Iterator
from pathlib import Path

from bflnode.node.p2p.transport.congestion import LOSS_BASED, PREFERRED

from .checks import THIS_NODE, Check, ok, warning

KERNEL_SETTINGS = Path("/proc/sys/net/ipv4")


def congestion_checks() -> Iterator[Check]:
    """Reads the kernel's settings: under sudo, a trial would succeed even if the service's request fails."""
    try:
        default = (KERNEL_SETTINGS / "tcp_congestion_control").read_text().strip()
        allowed = (KERNEL_SETTINGS / "tcp_allowed_congestion_control").read_text().split()
        loaded = (KERNEL_SETTINGS / "tcp_available_congestion_control").read_text().split()
    except OSError:  # another system, or a container on an old kernel
        return
    if default not in LOSS_BASED:
        yield ok("congestion", THIS_NODE, f"TCP uses {default}")
    elif PREFERRED in allowed:
        yield ok("congestion", THIS_NODE, f"TCP uses {PREFERRED}")
    else:
        setting = f'net.ipv4.tcp_allowed_congestion_control="{" ".join([*allowed, PREFERRED])}"'
        if PREFERRED in loaded:  # an administrator has restricted it
            command, folder = f"sysctl {setting}", "/etc/sysctl.d"
        else:
            command, folder = "modprobe tcp_bbr", "/etc/modules-load.d"
        yield warning(
            "congestion",
            THIS_NODE,
            f"an unprivileged node cannot use BBR here, and {default} uploads large models slowly over lossy links",
            f"as root on the host, run `{command}`, then restart the node; a file in {folder} makes this permanent",
        )
