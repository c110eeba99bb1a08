"""Picklable descriptions of proxies. Both APIs pickle a proxy as its cluster and its recipe.

A recipe is a callable that takes an async cluster. It repeats the proxy's constructor call, so it
carries no state: a copy of an ID generator, for example, does not share the reserved IDs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from folkmoot.client.resource import ResourceHandle
from folkmoot.core.client.resource_recipe import ResourceRecipe
from folkmoot.primitives.values.encoding import ResourceCodec

Recipe = Callable[[Any], Any]


def recipe_of(value: object, cluster: object) -> Recipe:
    """Return a picklable function that, given an async cluster, rebuilds `value` for that cluster.

    `value` is a proxy, or an argument of a proxy's constructor.
    """
    if value is cluster:
        return _cluster
    if isinstance(value, ResourceHandle) and value.client.cluster is cluster:
        return ResourceRecipe.of(value)
    if isinstance(value, ResourceCodec) and value.target.owner is not None:
        return partial(_codec, recipe_of(value.target.owner(), cluster), value.explicit)
    arguments = getattr(value, "__dict__", {}).get("_folkmoot_arguments")
    if arguments is None:
        return partial(_constant, value)
    args, options = arguments
    return call_recipe(type(value), args, options, partial(recipe_of, cluster=cluster))


def call_recipe(
    kind: type,
    args: tuple[object, ...],
    options: Mapping[str, object],
    describe: Callable[[object], Recipe],
) -> Recipe:
    """Return a picklable function that, given a cluster, repeats a call of the constructor `kind`.

    `describe` turns each argument into a function that rebuilds it for that cluster.
    """
    named = {name: describe(value) for name, value in options.items()}
    return partial(_construct, kind, [describe(value) for value in args], named)


def _construct(kind: type, args: list[Recipe], options: dict[str, Recipe], cluster: Any) -> Any:
    # Rebuild the arguments in their original order, so that the resource handle already exists when
    # a codec looks up the same resource.
    given = [recipe(cluster) for recipe in args]
    return kind(*given, **{name: recipe(cluster) for name, recipe in options.items()})


def _cluster(cluster: Any) -> Any:
    return cluster


def _constant(value: object, _cluster: Any) -> object:
    return value


def _codec(resource: Recipe, explicit: object, cluster: Any) -> ResourceCodec:
    return ResourceCodec(resource(cluster).target, explicit)
