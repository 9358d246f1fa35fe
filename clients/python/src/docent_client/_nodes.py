"""Chooses the node for each attempt, and avoids nodes that have failed recently."""

import logging
import random
import time
from dataclasses import dataclass

from ._settings import NodeAddress

logger = logging.getLogger("docent_client")

_MIN_SUSPENSION_S = 1.0
_MAX_SUSPENSION_S = 10.0


@dataclass
class Node:
    """A node's address, and what the client has seen of it."""

    address: NodeAddress
    # How long the node is avoided after a failure. It is 0 if the node's latest attempt succeeded.
    suspension_s: float = 0.0
    # The end of the suspension, by `time.monotonic`.
    suspended_until: float = 0.0

    @property
    def is_suspect(self) -> bool:
        return self.suspension_s > 0

    def record_success(self) -> None:
        if self.is_suspect:
            logger.info("node %s responds again", self.address)
        self.suspension_s = 0.0
        self.suspended_until = 0.0

    def record_failure(self, reason: str) -> None:
        if not self.is_suspect:
            logger.warning("node %s failed, and is avoided for now: %s", self.address, reason)
            self.suspension_s = _MIN_SUSPENSION_S
        self.suspended_until = time.monotonic() + self.suspension_s


class NodePool:
    """The nodes of one cluster. Threads share it without a lock, because a race only affects which node is tried."""

    def __init__(self, addresses: list[NodeAddress]) -> None:
        self._nodes = [Node(address) for address in addresses]
        # Starting at random spreads the load of many short-lived clients.
        self._next_index = random.randrange(len(addresses))
        self._preferred_index = self._next_index

    def __len__(self) -> int:
        return len(self._nodes)

    def next_in_turn(self) -> Node:
        """Returns the next node in round-robin order."""
        index = self._choose_index(self._next_index)
        self._next_index = index + 1
        return self._nodes[index]

    def preferred(self) -> Node:
        """Returns the same node until it fails.

        Each node has its own copy of the cluster metadata, so another one might not yet know a job or a schema that the
        previous call has created.
        """
        self._preferred_index = self._choose_index(self._preferred_index)
        return self._nodes[self._preferred_index]

    def _choose_index(self, first_index: int) -> int:
        """Returns the first node from `first_index` on that is not suspended, or else the one that is due first."""
        now = time.monotonic()
        for offset in range(len(self._nodes)):
            index = (first_index + offset) % len(self._nodes)
            node = self._nodes[index]
            if node.suspended_until > now:
                continue
            if node.is_suspect:
                # This call finds out whether the node is back. The others keep avoiding it meanwhile.
                node.suspension_s = min(2 * node.suspension_s, _MAX_SUSPENSION_S)
                node.suspended_until = now + node.suspension_s
            return index
        return min(range(len(self._nodes)), key=lambda index: self._nodes[index].suspended_until)
