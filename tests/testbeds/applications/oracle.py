"""Safety checks of a journal. They use only the recorded events, and no Folkmoot code.

Each returns the number of events that it checked.
"""

from collections import Counter, defaultdict


class Violation(Exception):
    """The application did not get what the manual promises."""


def check_fences(grants, proofs):
    """No token is granted twice, and none is valid after a higher one has been granted."""
    for (name, token), count in Counter((one.name, one.token) for one in grants).items():
        if count > 1:
            raise Violation(f"token {token} of {name} was granted {count} times")
    highest, later = Counter(), sorted(grants, key=lambda one: -one.time)
    for proof in sorted(proofs, key=lambda one: one.began):
        while later and later[-1].time < proof.began:
            grant = later.pop()
            highest[grant.name] = max(highest[grant.name], grant.token)
        if proof.token < highest[proof.name]:
            raise Violation(f"two holders: {proof} follows the grant of {highest[proof.name]}")
    return len(proofs)


def check_writes(sales, invoices, rollbacks):
    """Every acknowledged sale is stored, unless it fell between a backup and its restore."""
    durable = [one for one in sales if not any(a < one.time < b for a, b in rollbacks)]
    for sale in durable:
        if (stored := invoices.get(str(sale.number))) != sale.order:
            raise Violation(f"lost write: {sale} is stored as {stored!r}")
    return len(durable)


def check_messages(publications, deliveries):
    """From its first message on, each process receives every message once and in order."""
    published, by_process = {one.revision for one in publications}, defaultdict(list)
    for one in deliveries:
        by_process[one.pid].append(one.revision)
    for pid, revisions in by_process.items():
        if revisions != sorted(set(revisions)):
            raise Violation(f"process {pid} received messages twice or out of order: {revisions}")
        due = {one for one in published if revisions[0] < one < revisions[-1]}
        if missed := due - set(revisions):
            raise Violation(f"process {pid} missed the messages {sorted(missed)}")
    return len(deliveries)
