"""Public classes carry their public module, and tools that rely on `__module__` still work."""

import ast
import inspect
import pickle  # noqa: TID251 - pickles name a class by its module
import runpy
import traceback
import typing
import zipfile
from importlib.util import find_spec
from pathlib import Path

import attrs
import pytest

import folkmoot
import folkmoot.admin
import folkmoot.kit
import folkmoot.sync
import folkmoot.testing
from folkmoot.integrations._pyinstaller import hook_directories
from folkmoot.runtime.lazy_names import listed_names
from tests.support.processes import run_python


def classes_of(package):
    return [*filter(inspect.isclass, (getattr(package, name) for name in package.__all__))]


@pytest.mark.parametrize(
    "package", [folkmoot, folkmoot.sync, folkmoot.testing], ids=["async", "sync", "testing"]
)
def test_each_class_names_the_package_that_exports_it(package):
    for kind in classes_of(package):
        assert kind.__module__ == package.__name__, "end its module with `publish(globals())`"
        assert pickle.loads(pickle.dumps(kind)) is kind


@pytest.mark.parametrize("package", [folkmoot.kit, folkmoot.admin], ids=["kit", "admin"])
def test_a_class_names_another_module_only_if_folkmoot_does_not_export_it(package):
    for kind in classes_of(package):
        home = folkmoot if kind in classes_of(folkmoot) else package
        assert kind.__module__ == home.__name__
        assert pickle.loads(pickle.dumps(kind)) is kind


def test_importing_the_kit_changes_no_pickle():
    script = (
        "import sys; from tests.releases.pickles import samples; before = samples()\n"
        "assert 'folkmoot.kit' not in sys.modules\n"
        "import folkmoot.kit; assert samples() == before"
    )
    run_python("-c", script, check=True)


@pytest.mark.parametrize("function", [folkmoot.open, folkmoot.testing.simulate])
def test_pyinstaller_bundles_what_is_imported_on_first_use(function):
    package = folkmoot if function is folkmoot.open else folkmoot.testing
    hook = runpy.run_path(f"{hook_directories()[0]}/hook-{package.__name__}.py")
    assert function.__module__ in hook["hiddenimports"]
    assert all(map(find_spec, hook["hiddenimports"]))


@pytest.mark.parametrize("package", [folkmoot, folkmoot.testing], ids=["folkmoot", "testing"])
def test_the_stub_has_the_names_that_are_imported_on_first_use(package):
    stub = ast.parse(Path(package.__file__).with_suffix(".pyi").read_text(encoding="utf-8"))
    in_stub = [
        (statement.module, one.name, one.asname)
        for statement in stub.body
        if isinstance(statement, ast.ImportFrom)
        for one in statement.names
    ]
    listed = listed_names(package.__name__)
    in_table = [(module, name, name) for module, names in listed.items() for name in names]
    assert set(in_table) == set(in_stub), "change `_NAMES` and `__init__.pyi` together"
    assert package.__all__ == sorted({name for _, name, _ in in_stub})


@pytest.mark.parametrize("package", [folkmoot, folkmoot.testing], ids=["folkmoot", "testing"])
def test_a_lazy_name_is_imported_once_and_an_unknown_one_is_refused(package):
    for name in package.__all__:
        assert getattr(package, name) is vars(package)[name]
        assert not inspect.ismodule(vars(package)[name]), "a submodule hides this name"
    with pytest.raises(AttributeError, match=f"module '{package.__name__}' has no attribute 'Lok'"):
        _ = package.Lok


def zip_modules(folder):
    package = Path(folkmoot.__file__).parent
    with zipfile.ZipFile(folder / "packages.zip", "w") as archive:
        for path in package.rglob("*.py"):
            archive.write(path, path.relative_to(package.parent))


@pytest.mark.slow
@pytest.mark.parametrize("url", ["memory://", "./data"])
def test_the_package_works_from_a_zip_file_without_stubs(url, tmp_path):
    zip_modules(tmp_path)
    script = (
        "import sys; sys.path.insert(0, 'packages.zip'); import folkmoot.sync, folkmoot.testing\n"
        f"with folkmoot.sync.open({url!r}) as cluster: print(cluster.counter('runs').add(1))\n"
        "print(folkmoot.testing.Simulation.__name__, type(folkmoot.__loader__).__name__)"
    )
    result = run_python("-c", script, cwd=tmp_path)
    assert (result.stdout, result.stderr) == ("1\nSimulation zipimporter\n", "")


def test_a_traceback_shows_the_public_name():
    [line] = traceback.format_exception_only(folkmoot.LockTimeout("late"))
    assert line == "folkmoot.LockTimeout: late\n"


def test_the_name_does_not_depend_on_what_was_imported_first():
    script = "from folkmoot.core import errors; print(errors.LockTimeout.__module__)"
    assert run_python("-c", script, check=True).stdout == "folkmoot\n"


def test_the_annotations_of_records_and_settings_can_be_resolved():
    for kind in filter(attrs.has, classes_of(folkmoot)):
        assert typing.get_type_hints(kind).keys() >= attrs.fields_dict(kind).keys()
    assert typing.get_type_hints(folkmoot.ClientConfig)["tls"] is folkmoot.TlsConfig


def test_the_annotations_of_a_blocking_grant_can_be_resolved():
    assert "_entered" in typing.get_type_hints(folkmoot.sync.Grant)
