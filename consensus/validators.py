"""The validator set of an epoch: its voters, their weights and their quorum certificates.

    validators = ValidatorSet(epoch, members, rule)            ascending by swarm ID
    certificate = validators.certify(core, {swarm: signature})
    core = validators.open(certificate, COMMIT, federation, verify)      # raises unless a quorum of this set signed

Weight comes from this set alone, never from a message. A certificate holds no more signatures than a quorum requires.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate, islice, repeat
from operator import sub

from consensus.blocks import Core, make_certificate, open_certificate
from consensus.quorum import QuorumName, QuorumRule, reaches_majority, reaches_weak_quorum
from wire import keys
from wire.errors import Offence, ProtocolViolation
from wire.ids import PublicKey, SwarmId
from wire.types import ContentType

ROTATION = 64  # the leader rotates after this many heights, even without a failure


@dataclass(frozen=True, slots=True, kw_only=True)
class Validator:
    """A voting member's queen in one epoch."""

    swarm: SwarmId
    term: int
    key: PublicKey
    weight: int


@dataclass(frozen=True)
class ValidatorSet:
    """The voters of one epoch and the rule by which they decide."""

    epoch: int
    validators: tuple[Validator, ...]
    rule: QuorumRule
    silent: int = 0  # the weight of members that do not vote but count in the total

    def __len__(self) -> int:
        return len(self.validators)

    @cached_property
    def total(self) -> int:
        """The total voting weight: the validators' weights plus `silent`.

        `silent` is the weight of suspended or expired members that cannot vote but still count towards the total.
        """
        return self.silent + sum(validator.weight for validator in self.validators)

    @cached_property
    def _keys(self) -> list[PublicKey]:
        return [validator.key for validator in self.validators]

    @cached_property
    def _positions(self) -> dict[SwarmId, int]:
        return {validator.swarm: position for position, validator in enumerate(self.validators)}

    @cached_property
    def _weights(self) -> dict[SwarmId, int]:
        return {validator.swarm: validator.weight for validator in self.validators}

    def position(self, swarm: SwarmId) -> int | None:
        """Return a swarm's index in the set; None if it does not vote."""
        return self._positions.get(swarm)

    def validator(self, swarm: SwarmId) -> Validator | None:
        position = self.position(swarm)
        return None if position is None else self.validators[position]

    def by_key(self, key: PublicKey) -> Validator | None:
        return next((validator for validator in self.validators if validator.key == key), None)

    def leader(self, view: int, height: int) -> Validator:
        """Return the leader of `height` in `view`. Within a view, the leader rotates every `ROTATION` heights."""
        return self.validators[(view + height // ROTATION) % len(self.validators)]

    def weight(self, swarms: Iterable[SwarmId]) -> int:
        """Return the combined weight of `swarms`. Non-voters weigh 0."""
        return sum(map(self._weights.get, dict.fromkeys(swarms), repeat(0)))

    def is_quorum(self, swarms: Iterable[SwarmId]) -> bool:
        return self.rule.reached(self.weight(swarms), self.total)

    def is_weak(self, swarms: Iterable[SwarmId]) -> bool:
        """Whether `swarms` form a weak quorum.

        A weak quorum includes at least one honest member, as long as less than a third of the total weight is
        Byzantine.
        """
        return reaches_weak_quorum(self.weight(swarms), self.total)

    def is_majority(self, swarms: Iterable[SwarmId]) -> bool:
        return reaches_majority(self.weight(swarms), self.total)

    # fault tolerance

    @property
    def crashes_tolerated(self) -> int:
        """The worst-case number of validators that can crash without stopping consensus."""
        left = accumulate(self._heaviest, sub, initial=self.total - self.silent)
        return sum(self.rule.reached(weight, self.total) for weight in islice(left, 1, None))

    @property
    def liars_tolerated(self) -> int:
        """The worst-case number of validators that can be Byzantine without breaking safety or liveness."""
        if self.rule.name is QuorumName.MAJORITY:
            return 0
        lying, count = 0, 0
        for weight in self._heaviest:
            lying += weight
            if reaches_weak_quorum(lying, self.total):
                break
            count += 1
        return min(count, self.crashes_tolerated)

    @property
    def _heaviest(self) -> list[int]:
        return sorted((validator.weight for validator in self.validators), reverse=True)

    # certificates

    def certify(self, core: Core, signatures: Mapping[SwarmId, bytes]) -> bytes:
        """Build a certificate from `signatures` on `core`. The signers must form a quorum."""
        chosen: list[int] = []
        weight = 0
        for position, validator in enumerate(self.validators):
            if validator.swarm in signatures and not self.rule.reached(weight, self.total):
                chosen.append(position)
                weight += validator.weight
        assert self.rule.reached(weight, self.total), "a certificate requires a quorum of signatures"
        signed = [signatures[self.validators[position].swarm] for position in chosen]
        return make_certificate(core, chosen, signed, len(self))

    def open(self, raw: bytes, content: ContentType, federation: bytes, verify: keys.Verify) -> Core:
        """Verify that a quorum of this set signed the certificate `raw`, and return its core.

        Raises:
            RemoteError: the certificate is malformed, belongs to another federation or epoch, has an invalid
                signature, or its signers do not form a quorum.
        """
        core, signers = open_certificate(raw, self._keys, federation, verify, content)
        if core.epoch != self.epoch:
            raise ProtocolViolation(f"certificate is from epoch {core.epoch}, expected {self.epoch}", Offence.CHAIN)
        if not self.rule.reached(sum(self.validators[position].weight for position in signers), self.total):
            raise ProtocolViolation("certificate signers do not form a quorum", Offence.CHAIN)
        return core
