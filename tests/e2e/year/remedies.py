"""An operator who reads the warnings of `folkmoot check`, and does only what they say.

The commands come from the text of each remedy. The operator fills in their placeholders, and knows
which of the applications' data, clients and tokens are obsolete.
"""

import re
from pathlib import Path

from tests.e2e.year.deployment import VALID_DAYS


class Operator:
    def __init__(self, deployment, applications):
        self._run, self._applications = deployment.run, applications

    def warnings(self):
        return self._run("check", code=None).get("limits", [])

    def follow(self, warning):
        """Apply a warning's remedy, which is chosen by its text alone."""
        commands = re.findall("`folkmoot (.*?)`", warning["advice"])
        for phrase, remedy in {
            "Delete data": self._delete_data,
            "raise the quota": self._raise_quota,
            "Delete obsolete resources": self._delete_resources,
            "Close unused clients": self._close_clients,
            "Revoke unused leases": self._revoke_leases,
            "Revoke unused tokens": self._revoke_tokens,
            "Replace similar rules": self._merge_rules,
            "Replace similar quotas": self._merge_quotas,
            "replace the server's files": self._renew_server_certificate,
            "replace the client's files": self._renew_client_certificate,
            "Write the new token": self._renew_token,
        }.items():
            if phrase in warning["advice"]:
                return remedy(warning, *commands)
        raise AssertionError(f"the operator cannot follow {warning}")

    def _delete_data(self, warning, listing, *_):
        names = [row["name"] for row in self._run(listing)]
        assert "archive" in names[:2]
        self._run("clear archive")

    def _raise_quota(self, warning, *commands):
        self._run(commands[-1].replace(" N", f" {3 * warning['max']}"))

    def _delete_resources(self, warning, preview, *_):
        assert all(row["name"].startswith("visits/") for row in self._run(preview))
        self._run(preview.replace("--dry-run", "--yes"))

    def _close_clients(self, warning, listing, *_):
        for row in self._run(listing):
            if client := self._applications.leaked_clients.pop(row["name"], None):
                client.close()

    def _revoke_leases(self, warning, listing, revoke, *_):
        for row in self._run(listing):
            if row["label"] == warning["client"]:
                self._run(revoke.replace("NUMBER", str(row["number"])))

    def _revoke_tokens(self, warning, listing, revoke):
        for row in self._run(listing):
            if _is_job(row["who"]):
                self._run(revoke.replace("ID", row["id"]))

    def _merge_rules(self, warning, listing, allow, remove):
        self._run(allow.replace("WHO WHAT ACTION", "job-* receipts read"))
        for row in self._run(listing)["rules"]:
            if _is_job(row["who"]):
                self._run(remove.replace("WHO WHAT", f"{row['who']} {row['what']}"))

    def _merge_quotas(self, warning, listing, quota):
        self._run(quota.replace("WHO", "job-* --sessions 5"))
        for who in filter(_is_job, self._run(listing)["quotas"]):
            self._run(quota.replace("WHO", f"{who} --sessions none"))

    def _renew_server_certificate(self, warning, issue, show):
        member = re.match(r"member (\d+)", warning["text"])[1]
        subject = self._run(show.replace("PATH", f"certs/node-{member}"))["subject"]
        self._run(f"{issue.replace('NAME', subject.removeprefix('node/'))} --days {VALID_DAYS}")

    def _renew_client_certificate(self, warning, issue, show):
        self._run(f"{issue} --days {VALID_DAYS}")

    def _renew_token(self, warning, issue):
        issued = self._run(f"{issue} --days {VALID_DAYS}")
        Path(f"{issued['who'].removeprefix('client/')}.token").write_text(issued["token"])


def _is_job(who):
    return re.fullmatch(r"client/job-\d+", who)
