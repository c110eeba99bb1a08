"""Bugs to plant in the applications' processes, to show that the driver detects them."""

from contextlib import suppress


def freeze():
    """Retry without yielding after the cluster has been replaced. A restore over TCP shows it."""
    from folkmoot import OtherCluster
    from folkmoot.client.background import BackgroundRetry, logger

    original = BackgroundRetry.after

    async def after(self, error):
        with suppress(OtherCluster):
            await original(self, error)
            return
        logger.warning("%s; retrying", error)

    BackgroundRetry.after = after


BUGS = {"freeze": freeze}
