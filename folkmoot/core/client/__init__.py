"""Two module paths that are public. The client itself is in `folkmoot.client`.

Pickled proxies name `resource_recipe`, and other releases load them, so it cannot move. `resource`
exports two types of the API reference. Nothing else belongs here.

`resource_recipe` may import only the foundation modules. `resource` imports the client, which is
the one exception to the layers, so no module of Folkmoot may import it.
"""
