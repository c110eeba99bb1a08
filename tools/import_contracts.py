"""A contract type for import-linter, used in `.importlinter`."""

from graphlib import CycleError, TopologicalSorter

from importlinter import Contract, ContractCheck, fields, output


class AcyclicModules(Contract):
    """Forbids cycles between modules.

    The built-in `acyclic_siblings` treats a subpackage as one node. It would reject `api` and
    `settings`, for example, which use different modules of each other.
    """

    package = fields.StringField()
    ignored_imports = fields.SetField(subfield=fields.ImportExpressionField(), required=False)

    def check(self, graph, verbose, **_):
        for ignored in self.ignored_imports or ():
            edge = {"importer": str(ignored.importer), "imported": str(ignored.imported)}
            assert graph.direct_import_exists(**edge), f"remove the unused exception {ignored}"
            graph.remove_import(**edge)
        modules = sorted({self.package, *graph.find_descendants(self.package)})
        imports = {module: graph.find_modules_directly_imported_by(module) for module in modules}
        try:
            TopologicalSorter(imports).prepare()
        except CycleError as error:
            return ContractCheck(kept=False, metadata={"cycle": error.args[1][::-1]})
        return ContractCheck(kept=True)

    def render_broken_contract(self, check):
        output.print_error(" -> ".join(check.metadata["cycle"]))
