"""Time zones, and the moments in UTC at which their clocks change."""

from datetime import UTC, datetime, timedelta

CHANGES = {
    "Europe/Berlin": ["2027-03-28T01:00", "2027-10-31T01:00"],
    "America/New_York": ["2027-03-14T07:00", "2027-11-07T06:00"],
    "Australia/Lord_Howe": ["2027-04-03T15:00", "2027-10-02T15:30"],  # by half an hour
}
STEADY = "UTC", "Asia/Kolkata"


def zone_and_start(random):
    """Return the name of a time zone, and a start that is usually shortly before its change."""
    zone = random.choice([*CHANGES, *CHANGES, *STEADY])
    change = datetime.fromisoformat(random.choice(CHANGES.get(zone, ["2027-06-30T23:00"])))
    return zone, change.replace(tzinfo=UTC) - timedelta(minutes=random.choice([30, 60, 120]))
