"""Connect workers that have a GPU each by NCCL, on the network that they share, and try the connection."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.ensemble.resources import lines_of
from dsgd.gossip.distributed.messages import MessageError
from dsgd.gossip.distributed.transport import Collective

if TYPE_CHECKING:
    import torch
    from torch._C._distributed_c10d import Store

    from dsgd.gossip.distributed.communicator import Transport

# NCCL counts from when work was queued, and the host runs steps ahead. The supervisor finds lost workers sooner.
TIMEOUT = 600.0  # seconds, as in torch
SIOCGIFADDR = 0x8915  # Linux's request for an interface's IPv4 address
TRIED = 2**16  # numbers in a message of the trial; float32 holds them and their sums exactly


def connect(store: Store, me: int, size: int, host: str, device: torch.device, timeout: float) -> Collective:
    """Join the process group as worker `me`, which its peers reach at the address `host`."""
    import torch.distributed as dist

    if interface := interface_of(host):  # NCCL would take the first one, which may be a bridge
        os.environ.setdefault("NCCL_SOCKET_IFNAME", f"={interface}")
    limit = timedelta(seconds=max(TIMEOUT, timeout))
    dist.init_process_group("nccl", store=store, rank=me, world_size=size, timeout=limit, device_id=device)
    return Collective(device, store)


def try_out(transport: Transport) -> None:
    """Exchange a message with every peer, and take one sum over all. All workers must call it.

    Where copies between cards are broken, NCCL hangs or delivers other numbers without an error. So the caller limits
    the time, and the contents are checked here.

    Raises:
        MessageError: Other numbers arrived than were sent.
    """
    import torch

    me, size = transport.me, transport.size

    def numbers(sender: int, receiver: int) -> torch.Tensor:
        return ((torch.arange(TRIED) + sender * size + receiver) % 1021 + 1).float()

    peers = [k for k in range(size) if k != me]
    outgoing = {k: numbers(me, k).to(transport.device) for k in peers}
    incoming = {k: torch.zeros(TRIED, device=transport.device) for k in peers}
    arrivals, departures = transport.exchange(0, outgoing, incoming)
    for wait in (*arrivals.values(), *departures.values()):
        wait(None)
    for k in peers:
        if not torch.equal(incoming[k].cpu(), numbers(k, me)):
            raise MessageError(f"other numbers arrived than worker {k} sent")
    total = numbers(me, me).to(transport.device)
    transport.total(total)
    if not torch.equal(total.cpu(), torch.stack([numbers(k, k) for k in range(size)]).sum(dim=0)):
        raise MessageError("the sum over all workers is wrong")


def interface_of(address: str) -> str | None:
    """Return the name of the network interface that has this address; None if there is none."""
    import fcntl

    if ":" in address:
        wanted = socket.inet_pton(socket.AF_INET6, address).hex()
        return next(
            (line.split()[-1] for line in lines_of(Path("/proc/net/if_inet6")) if line.startswith(wanted)), None
        )
    with socket.socket() as asking:
        for _, name in socket.if_nameindex():
            with suppress(OSError):  # it has no address
                if socket.inet_ntoa(fcntl.ioctl(asking, SIOCGIFADDR, name.encode().ljust(40, b"\0"))[20:24]) == address:
                    return name
    return None
