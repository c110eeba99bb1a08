"""The configuration files of docs/deploy.md, and the commands that the product prints."""

import shlex


def write_member_files(root, members, settings=""):
    """Write `root/host-N/folkmoot.toml` for each member, and return the paths by node ID."""
    listed = ", ".join(
        f'{{ node_id = {one.node_id}, peer_address = "{one.peer_address}", '
        f'client_address = "{one.client_address}" }}'
        for one in members
    )
    paths = {one.node_id: root / f"host-{one.node_id}" / "folkmoot.toml" for one in members}
    for node_id, path in paths.items():
        path.parent.mkdir()
        path.write_text(f'node_id = {node_id}\ndata_dir = "data"\nmembers = [{listed}]\n{settings}')
    return paths


def printed(text, introduction):
    """Return the words that follow `introduction`, up to a backtick or the end of the line."""
    assert introduction in text, text
    return shlex.split(text.partition(introduction)[2].splitlines()[0].partition("`")[0])
