"""Operations on a member's data directory that need no running cluster.

They replay the log with the server's own code (`server/replay.py`), on a working copy, so the
member's data is never modified. They take a `NodeConfig`, send progress to a `Reporter`, and return
records. Arguments, prompts and output belong to `cli/storage`.

    data directory --member--> replayed state --backup--> file --restore--> new data directory

Read the modules in this order:

1. `member.py` opens a directory as a `StoppedMember`, and replays its log.
2. `backup.py` writes a backup file, and `restore.py` builds a new cluster's directory from one.
   `rescue.py` decides where the backup of a broken resource ends. `replaced.py` finds the index
   that a restore must pass, and `consequences.py` the warnings that it prints.
3. `recover.py` combines those two after a loss of quorum, and then exchanges the directories.
4. `trial.py` checks new state machine code against the data. `trial_process.py` runs that check in
   a child process, with the help of `machines.py` and `entries.py`. `verification.py` finds damage.
5. `lost_attributes.py` compares machines before and after a trial's snapshot, and
   `needed_machines.py` finds the machines that a directory needs without replaying it.

May import `server`, except for `node` and `admin`, and `primitives`, `runtime` and `core`.
"""
