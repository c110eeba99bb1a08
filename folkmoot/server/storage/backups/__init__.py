"""Copies of a member's data: backup files, and restore points inside the data directory.

A backup is a snapshot in a single file. `backup_file.py` writes and reads it (`BackupWriter`,
`Backup`), `encrypted_backup.py` encrypts it for a public key, and `restored_directory.py` turns it
into a new member's directory.

A restore point is an earlier snapshot with the log that followed it. `RescueFolder`
(`rescue_folder.py`) preserves these through compaction. `live_copy.py` loads a restore point or
the current data into memory, even while the server runs.

`folkmoot.server.offline` builds saving, restoring and recovery on these modules.

May import `server.storage`, and what that package may import.
"""
