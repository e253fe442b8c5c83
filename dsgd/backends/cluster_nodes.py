"""Number the machines of a command's workers. Errors and folders have the numbers, and the terminal the addresses."""

from __future__ import annotations

from dsgd.backends.worker_output import tell


class ClusterNodes:
    """The nodes in the order in which their first workers have started."""

    def __init__(self) -> None:
        self._hosts: list[str] = []

    @property
    def have_started(self) -> bool:
        """True if any worker has started."""
        return bool(self._hosts)

    def number(self, host: str) -> int:
        """Return a node's number, and announce a new one."""
        if host not in self._hosts:
            self._hosts.append(host)
            self.announce(host, "")
        return self._hosts.index(host)

    def name(self, worker: int, host: str) -> str:
        """Name a worker in messages."""
        number = self.number(host)
        return f"worker {worker}" if _is_loopback(host) else f"worker {worker} on cluster node {number}"

    def announce(self, host: str, opening: str = "reminder: ") -> None:
        """Print a node's address; by default as a reminder, for an error that has only its number."""
        if not _is_loopback(host):
            tell(f"{opening}cluster node {self.number(host)} is {host}")


def _is_loopback(host: str) -> bool:
    return host.startswith("127.")
