"""All cluster checkers, in calling order. `Ledger` is first, because the others read it."""

from __future__ import annotations

from tests.search.sim.checks import Checker
from tests.search.sim.checks.across import NoCircles, OneOfSeveral, SoldTogether
from tests.search.sim.checks.compaction import (
    DiskBounded,
    OnlyWhatIsListed,
    PastIsWhole,
    SnapshotSpeaks,
)
from tests.search.sim.checks.consensus import (
    CommitRule,
    ElectionSafety,
    LeaderAppendOnly,
    LeaderCompleteness,
    LogMatching,
    Monotone,
    OneChangeAtATime,
    QuorumsIntersect,
    StateMachineSafety,
    TransfersEnd,
)
from tests.search.sim.checks.durability import (
    AcknowledgedIsDurable,
    AcknowledgedIsTheLeaders,
    AppliedIsDurable,
    BelievedIsDurable,
    CommittedIsDurable,
    PersistBeforeSpeaking,
    TornTailsAreGone,
)
from tests.search.sim.checks.encryption import RotationEnds
from tests.search.sim.checks.events import EventsOnceInOrder
from tests.search.sim.checks.invariants import InvariantsHold
from tests.search.sim.checks.keyed_writes import OncePerKey
from tests.search.sim.checks.leases import (
    AbsentWaitersLeave,
    LeasesAreSecret,
    LeasesEnd,
    LeasesLast,
)
from tests.search.sim.checks.ledger import Ledger
from tests.search.sim.checks.limits import EverythingBounded
from tests.search.sim.checks.map_history import ReplaysAreWhole
from tests.search.sim.checks.members import OnlyMembersSpeak
from tests.search.sim.checks.ownership import BelieversExclude, NothingOwnedByTheDead, OneHolder
from tests.search.sim.checks.policy import KeptWhileCountedOn, QuotasHold, RulesDecide
from tests.search.sim.checks.promises import LeasesArePromised, ReadsAreConfirmed, VotesAreEarned
from tests.search.sim.checks.reads import LeaseExcludesCommits, ReadsAreTrue, ReadsSeeTheirPast
from tests.search.sim.checks.releases import OneVersionAtATime
from tests.search.sim.checks.replicas import OneDigest, SameAnswers
from tests.search.sim.checks.serving import CommitsSoon, ServedSoon
from tests.search.sim.checks.sessions import (
    CountedOnce,
    ExactlyOnce,
    ExpiredByAnEntry,
    NeverMalformed,
    OwnersExpireFirst,
    RefusedMeansNever,
    SilentWhenExpired,
)
from tests.search.sim.checks.together import AllOrNone

CHECKERS: list[type[Checker]] = [
    Ledger,
    ElectionSafety,
    QuorumsIntersect,
    OnlyMembersSpeak,
    LeaderAppendOnly,
    LogMatching,
    StateMachineSafety,
    LeaderCompleteness,
    CommitRule,
    Monotone,
    PersistBeforeSpeaking,
    AcknowledgedIsDurable,
    CommittedIsDurable,
    AppliedIsDurable,
    SameAnswers,
    OneDigest,
    ExactlyOnce,
    OncePerKey,
    AllOrNone,
    SoldTogether,
    OneOfSeveral,
    NoCircles,
    CountedOnce,
    RefusedMeansNever,
    SilentWhenExpired,
    OwnersExpireFirst,
    NeverMalformed,
    EventsOnceInOrder,
    ReplaysAreWhole,
    OneHolder,
    NothingOwnedByTheDead,
    BelieversExclude,
    LeasesLast,
    LeasesEnd,
    AbsentWaitersLeave,
    LeasesAreSecret,
    ReadsSeeTheirPast,
    ReadsAreTrue,
    LeaseExcludesCommits,
    ServedSoon,
    CommitsSoon,
    EverythingBounded,
    InvariantsHold,
    SnapshotSpeaks,
    OnlyWhatIsListed,
    DiskBounded,
    PastIsWhole,
    RotationEnds,
    RulesDecide,
    KeptWhileCountedOn,
    QuotasHold,
    OneVersionAtATime,
]

CAUSES: list[type[Checker]] = [
    VotesAreEarned,
    LeasesArePromised,
    ReadsAreConfirmed,
    OneChangeAtATime,
    TransfersEnd,
    BelievedIsDurable,
    AcknowledgedIsTheLeaders,
    TornTailsAreGone,
    ExpiredByAnEntry,
]
"""Checkers that detect a broken rule before it does visible harm. A run can omit them, to show that
`CHECKERS` detect the harm itself.
"""
