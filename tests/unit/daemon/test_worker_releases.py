"""A release has the code that a worker imports and no secrets, and does not change when the original files do."""

from __future__ import annotations

import base64
import json
import os
import py_compile
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, PublicFormat, pkcs12
from jwt.algorithms import ECAlgorithm

from bootstrap.daemon.pools import pools_of
from bootstrap.daemon.releases import contents
from bootstrap.daemon.releases.contents import Contents, Imports, Package, SearchDirectory
from bootstrap.daemon.releases.deployment import Deployment
from bootstrap.daemon.releases.early_start import guess_concurrency
from bootstrap.daemon.releases.private_keys import contains_private_key
from bootstrap.daemon.releases.source_watch import SourceWatch
from bootstrap.daemon.releases.store import ReleaseStore
from bootstrap.daemon.worker_code import FUNCTION_AGENT
from bootstrap.home.config import Config
from bootstrap.home.home import Home
from frontends.cli.lending.lend_function import function_command
from lending.protocol.effects.agent_io import Engine, Mode, Pool
from lending.sandbox.sandbox import Sandbox
from tests.support.needs import found_sandbox
from wire.errors import UsageError
from zenmesh.common.release_imports import RELEASE_VARIABLE

KEY = ed25519.Ed25519PrivateKey.generate().private_bytes(
    Encoding.PEM, PrivateFormat.PKCS8, serialization.NoEncryption()
)


def write(top: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)


def pool_of(*search: object, **fields) -> Pool:
    command = (sys.executable, *FUNCTION_AGENT, "app:work", *map(str, search))
    return Pool(type="work", command=command, mode=Mode.LINES, **fields)


def contents_of(project: Path, live=(), hidden=(), namespaces=()) -> Contents:
    return Contents(Imports({str(project): SearchDirectory(["app"], list(namespaces))}, [], [], []), live, hidden)


def names_in(found: Contents, project: Path) -> set[str]:
    return {str(path.relative_to(project)) for path in found.files}


@pytest.fixture
def project(tmp_path: Path) -> Path:
    write(tmp_path / "project", {"app/__init__.py": "def work(task): pass"})
    return tmp_path / "project"


@pytest.fixture
def store(tmp_path: Path) -> ReleaseStore:
    (tmp_path / "home/agents").mkdir(parents=True)
    return ReleaseStore(Home(tmp_path / "home"))


def test_private_keys_are_recognized_in_common_formats_and_public_keys_are_not() -> None:
    plain, encrypted = serialization.NoEncryption(), serialization.BestAvailableEncryption(b"made-up")
    curve = ec.generate_private_key(ec.SECP256R1())
    private = [ECAlgorithm.to_jwk(curve).encode(), json.dumps({"private_key": KEY.decode()}).encode()]
    public = [ECAlgorithm.to_jwk(curve.public_key()).encode(), b"", b"0123 is not DER", b"Keep your PRIVATE KEY safe"]
    for key in (rsa.generate_private_key(65537, 1024), curve):
        for encoding in (Encoding.PEM, Encoding.DER):
            private += [key.private_bytes(encoding, PrivateFormat.PKCS8, how) for how in (plain, encrypted)]
            private.append(key.private_bytes(encoding, PrivateFormat.TraditionalOpenSSL, plain))
            public.append(key.public_key().public_bytes(encoding, PublicFormat.SubjectPublicKeyInfo))
        private += [pkcs12.serialize_key_and_certificates(b"a", key, None, None, how) for how in (plain, encrypted)]
        for form in (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL, PrivateFormat.OpenSSH):
            pem = key.private_bytes(Encoding.PEM, form, plain)
            private += [pem, b"client-key-data: " + base64.b64encode(pem)]
    assert [content for content in private if not contains_private_key(content)] == []
    assert [content for content in public if contains_private_key(content)] == []


def test_a_package_is_copied_with_its_data_but_without_secrets(project: Path, monkeypatch) -> None:
    monkeypatch.setattr(contents, "_PART", 100)
    kept = {"app/__init__.py": f"HEADER = {KEY[:27]}", "app/prompts/system.txt": "", "app/.libs/libz.so.1": ""}
    secret = {"app/.gitignore": "", "app/prod.env": "", "app/bundle.pem": "x" * 290 + KEY.decode(), "app/api": ""}
    secret["app/.libs/notes.txt"] = ""
    write(project, kept | secret | {"app/state/keys/node.key": "", "app/state/tasks.db": "", "notes.txt": ""})
    os.mkfifo(project / "app/pipe")
    assert names_in(contents_of(project, hidden=[project / "app/api"]), project) == set(kept)


def test_only_symlinks_to_code_or_to_the_projects_data_are_followed(project: Path, tmp_path: Path) -> None:
    write(tmp_path, {"shared/rules.py": "", "outside.txt": "", "project/prompt.txt": "", "project/.aws/config": ""})
    followed = {"shared": "../../shared", "rules.py": "../../shared/rules.py", "prompt.txt": "../prompt.txt"}
    refused = {"outside": "../../outside.txt", "aws": "../.aws/config", "up": "..", "loop": "loop", "gone": "none"}
    for name, target in (followed | refused).items():
        (project / "app" / name).symlink_to(target)
    found = contents_of(project)
    assert names_in(found, project / "app") == {"__init__.py", "shared/rules.py", "rules.py", "prompt.txt"}
    assert {path.name for path in found.links} == set(refused)


def test_a_namespace_package_is_copied_only_if_the_code_refers_to_it(project: Path) -> None:
    code = "import os, utils.text\nimport docker\nimport_module('plugins.' + name)"
    kept = {"app/__init__.py": code, "utils/text.py": "def f():\n    from deep.er import x", "utils/words.txt": ""}
    kept |= {"deep/er/x.py": "", "plugins/one.py": ""}
    write(project, kept | {"plugins/orders.csv": "", "docker/compose.yml": "", "private/taxes.py": ""})
    found = contents_of(project, namespaces=["utils", "deep", "plugins", "docker", "private"])
    assert names_in(found, project) == set(kept)


@pytest.mark.parametrize(
    ("name", "is_computed"),
    [("task.input", True), ("f'{task.input}.run'", True), ("\n    'json'", False), ("f'{__name__}.{x}'", False)],
)
def test_a_computed_import_adds_the_modules_of_all_namespace_packages(project: Path, name, is_computed) -> None:
    write(project, {"app/__init__.py": f"import_module({name})", "plugins/one.py": "", "plugins/orders.csv": ""})
    found = contents_of(project, namespaces=["plugins"])
    assert names_in(found, project) == {"app/__init__.py", *["plugins/one.py"] * is_computed}


def test_a_computed_import_does_not_add_other_projects_in_the_home_directory(project: Path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(project))
    write(project, {"app/__init__.py": "import_module(name)", "projects/shop/settings.py": ""})
    assert names_in(contents_of(project, namespaces=["projects"]), project) == {"app/__init__.py"}


def test_a_symlink_to_an_exposed_directory_is_not_replaced_by_a_copy(project: Path, tmp_path: Path) -> None:
    write(tmp_path, {"corpus/prepare.py": "", "corpus/orders.csv": ""})
    (project / "app/corpus").symlink_to(tmp_path / "corpus")
    found = contents_of(project, live=[str(tmp_path / "corpus")])
    assert (names_in(found, project), list(found.links)) == ({"app/__init__.py"}, [project / "app/corpus"])


@pytest.mark.long
def test_an_installed_project_is_copied_only_if_it_was_built_on_this_machine(project: Path, tmp_path: Path) -> None:
    for name, source in {"mine": project.as_uri(), "conda": (tmp_path / "feedstock_root/work").as_uri()}.items():
        record = {"direct_url.json": json.dumps({"dir_info": {}, "url": source}), "METADATA": f"Name: {name}"}
        write(tmp_path / f"site-packages/{name}-1.dist-info", record | {"top_level.txt": name})
        write(tmp_path / "site-packages", {f"{name}.py": ""})
    found = contents.find_imports(sys.executable, "app:work", [str(project), str(tmp_path / "site-packages")], {})
    assert {package.name for package in found.packages} & {"mine", "conda"} == {"mine"}


@pytest.mark.parametrize("name", ["checkout", "link"])
def test_zenmeshs_source_tree_is_copied_only_for_a_worker_in_it(tmp_path: Path, monkeypatch, name: str) -> None:
    write(tmp_path / "checkout", {"app.py": "", "other.py": ""})
    (tmp_path / "link").symlink_to("checkout")
    monkeypatch.setattr(contents.own_files, "ROOT", str(tmp_path / "checkout"))
    top = tmp_path / name
    directories, worker = {str(top): SearchDirectory(["app", "other"], [])}, str(top / "app.py")
    assert Contents(Imports(directories, [], [], []), (), ()).files == set()
    found = Contents(Imports(directories, [], [], [Package("app", worker, [worker])]), (), ())
    assert names_in(found, top) == {"app.py", "other.py"}


def test_data_that_exceeds_the_limit_can_be_read_in_place(project: Path, monkeypatch) -> None:
    monkeypatch.setattr(contents, "MAX_BYTES", 100)
    write(project, {"app/models/weights": "x" * 101})
    with pytest.raises(UsageError, match=r"app/models.*--read"):
        contents_of(project)
    assert names_in(contents_of(project, live=[str(project / "app/models")]), project) == {"app/__init__.py"}


@pytest.mark.long
def test_the_command_keeps_the_order_of_the_search_path(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)  # paths within the working directory would keep the symlinks of $PWD
    script = "import sys; print(*sys.path, sep='\\n')"
    default = subprocess.check_output([sys.executable, "-E", "-P", "-c", script], text=True).splitlines()
    for search, saved in [
        (["/app", *default], ["/app"]),
        (["/app", *default, "/last.zip"], ["/app", "...", "/last.zip"]),
        ([default[0], "/app", *default[1:]], [default[0], "/app"]),
        ([default[-1], *default], [default[-1]]),
    ]:
        assert function_command("app:work", sys.executable, search)[5:] == saved


@pytest.mark.long
def test_a_worker_imports_its_release_after_the_files_have_changed(project: Path, store: ReleaseStore) -> None:
    report = """
import inspect, json, pkgutil, sys, zipfile
import app.parts, taxes, utils.text
found = [one.name for one in pkgutil.iter_modules(__path__)]
members = zipfile.ZipFile(taxes.__loader__.archive).namelist()
sys.exit(json.dumps([__file__, found, inspect.getsource(app.parts), utils.text.V, taxes.V, members, sys.argv[1:]]))
"""
    write(project, {"app/__init__.py": report, "app/parts.py": "V = 1", "utils/text.py": "V = 1"})
    with zipfile.ZipFile(project / "deps.zip", "w") as archive:
        archive.writestr("taxes.py", "V = 1")
        archive.writestr("client.pem", KEY)
    pool = pool_of(project, "...", project / "deps.zip")
    (pool,) = Deployment(store, Sandbox()).resume([pool])
    (project / "deps.zip").unlink()
    (project / "utils").rename(project / "renamed")
    write(project, {"app/__init__.py": "edited", "app/parts.py": "V = 2", "app/new.py": ""})
    ran = subprocess.run(pool.command, env={RELEASE_VARIABLE: pool.release}, input="", capture_output=True, text=True)
    file, *rest = json.loads(ran.stderr)
    assert (file, rest[0], rest[1].strip()) == (str(project / "app/__init__.py"), ["parts"], "V = 1")
    assert rest[2:] == [1, 1, ["taxes.py"], []]


@pytest.mark.long
@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_multiprocessing_imports_from_the_release(project: Path, store: ReleaseStore, method: str) -> None:
    report = f"""import multiprocessing, sys, parts
with multiprocessing.get_context({method!r}).Pool(1) as pool:
    sys.exit(pool.apply(parts.version))
"""
    write(project, {"app/__init__.py": report, "parts.py": "def version(): return 7"})
    (pool,) = Deployment(store, Sandbox()).resume([pool_of(project)])
    write(project, {"parts.py": "def version(): return 8"})
    assert (
        subprocess.run(pool.command, env={RELEASE_VARIABLE: pool.release}, stdin=subprocess.DEVNULL).returncode == 7
    )


@pytest.mark.long
def test_new_and_compiled_modules_are_imported_from_their_original_paths(project: Path, store: ReleaseStore) -> None:
    report = """
import colorsys, json, sys
import app.edited, app.generated, app.same, protos
sys.exit(json.dumps([app.same.__file__, app.edited.V, app.generated.V, protos.V, hasattr(colorsys, "rgb_to_hsv")]))
"""
    write(project, {"app/__init__.py": report, "source.txt": "V = 1"})
    for name in ("same", "edited"):
        py_compile.compile(str(project / "source.txt"), str(project / f"app/{name}.pyc"))
    (pool,) = Deployment(store, Sandbox()).resume([pool_of(project)])
    write(project, {"app/edited.pyc": "", "app/generated.py": "V = 2", "protos/__init__.py": "V = 3"})
    write(project, {"colorsys.py": ""})
    ran = subprocess.run(pool.command, env={RELEASE_VARIABLE: pool.release}, capture_output=True, text=True)
    assert json.loads(ran.stderr) == [str(project / "app/same.pyc"), 1, 2, 3, True]


def test_a_worker_in_the_nodes_agents_directory_can_read_its_data(tmp_path: Path) -> None:
    home = Home(tmp_path / "home")
    write(tmp_path, {"home/agents/bot/app.py": "", "deps.zip": ""})
    config = Config(swarm="shop", project="shop", agents=(pool_of(home.agents / "bot", tmp_path / "deps.zip"),))
    (pool,) = pools_of(home, config, Sandbox())
    assert set(pool.readable) - {sys.executable} == {str(home.agents / "bot")}


@pytest.mark.long
def test_a_release_is_replaced_only_by_one_that_starts(project: Path, store: ReleaseStore) -> None:
    pool = pool_of(project)
    Deployment(store, Sandbox()).deploy_one(pool)
    first = store.current()["work"]
    write(project, {"app/__init__.py": "raise ValueError('two\\nlines')"})
    with pytest.raises(UsageError, match="app:work: ValueError: two lines"):
        Deployment(store, Sandbox()).deploy([pool], None)
    assert Deployment(store, Sandbox()).resume([pool])[0].code_version == first.id

    write(project, {"app/__init__.py": "def work(task): return 2"})
    (second,) = Deployment(store, Sandbox(), check_release=lambda *_: None).deploy([pool], None)
    store.remove_unused([first.id])
    assert set(os.listdir(first.directory.parent)) == {"current.json", "checked.json", first.id, second.code_version}
    store.remove_unused()
    assert set(os.listdir(first.directory.parent)) == {"current.json", "checked.json", second.code_version}


@pytest.mark.long
@pytest.mark.sandbox
@pytest.mark.parametrize(
    ("source", "ending", "options"),
    [
        ("\ndef (:", "SyntaxError: invalid syntax ({file}, line 2)", []),
        ("\n\n{}['key']", "KeyError: 'key' ({file}, line 3)", ["--env", "--read"]),
        ("import os\nos.environ['KEY']", "KeyError: 'KEY' ({file}, line 2)", ["--env", "--read"]),
        ("import absent", "'absent' ({file}, line 1)", ["--read"]),
        ("", "has no attribute 'work'", ["--env", "--read"]),
    ],
)
def test_a_failed_import_names_the_line(
    project: Path, store: ReleaseStore, source: str, ending: str, options: list[str]
) -> None:
    write(project, {"app/__init__.py": "import app.rates", "app/rates.py": source})
    with pytest.raises(UsageError) as raised:
        Deployment(store, found_sandbox()).deploy_one(pool_of(project, closed=True))
    problem, _, hint = str(raised.value).partition(". ")
    assert problem.endswith(ending.format(file=project / "app/rates.py"))
    assert [word for word in hint.split() if word.startswith("--")] == options


@pytest.mark.long
@pytest.mark.sandbox
@pytest.mark.parametrize(("value", "guess"), [("7", 7), ("SLOTS", 9), ("slots()", 1), ("0", 1), ("(", 1)])
def test_the_declared_concurrency_is_guessed_without_an_import(tmp_path: Path, value: str, guess: int) -> None:
    write(tmp_path, {"app/__init__.py": f"SLOTS = 9\n@agent(concurrency={value})\nasync def work(task): ..."})
    assert guess_concurrency(pool_of(tmp_path / "missing", tmp_path)) == guess


@pytest.mark.sandbox
def test_a_closed_worker_reads_live_data_inside_its_package(project: Path, store: ReleaseStore) -> None:
    check = """
import pathlib
here = pathlib.Path(__file__).parent
assert [(here / name).read_text() for name in (".settings", "data/orders.csv", "prompt.txt")] == ["a", "b", "c"]
assert sorted(path.name for path in here.iterdir()) == [".settings", "__init__.py", "data", "prompt.txt"]
def work(task): pass
"""
    files = {"__init__.py": check, ".settings": "a", "data/orders.csv": "b", "prompt.txt": "c", ".env": ""}
    write(project / "app", files)
    readable = str(project / "app/.settings"), str(project / "app/data")
    Deployment(store, found_sandbox()).deploy_one(pool_of(project, closed=True, readable=readable))
    assert list(store.current()) == ["work"]


@pytest.mark.long
@pytest.mark.sandbox
@pytest.mark.parametrize("contains_home", [False, True])  # the node's own mounts then need a writable parent
def test_a_closed_worker_sees_many_modules_through_one_mount(project: Path, contains_home: bool) -> None:
    check = f"""
import os, pathlib
top = pathlib.Path(__file__).parents[1]
assert [(top / name).read_text() for name in ("m39.py", "data/orders.csv", "rates.txt")] == ["39", "a", "b"]
assert not any(os.path.lexists(top / name) for name in (".env", "taxes.txt", "data/private.csv"))
assert ("m39.py" in open("/proc/self/mountinfo").read()) == {contains_home}
def work(task): pass
"""
    write(project, {f"m{number}.py": str(number) for number in range(40)} | {"app/__init__.py": check})
    write(project, {"data/orders.csv": "a", "rates.txt": "b", ".env": "", "taxes.txt": "", "data/private.csv": ""})
    (home := (project if contains_home else project.parent) / ".zenmesh").joinpath("agents").mkdir(parents=True)
    readable = str(project / "data/orders.csv"), str(project / "rates.txt"), str(project / "missing")
    store = ReleaseStore(Home(home))
    Deployment(store, found_sandbox()).deploy_one(pool_of(project, closed=True, readable=readable))
    assert list(store.current()) == ["work"]


@pytest.mark.long
def test_a_closed_ray_worker_reads_the_original_files_except_secrets(project: Path, store: ReleaseStore) -> None:
    write(project, {"app/.env": "", "app/prompts/system.txt": ""})
    (pool,) = Deployment(store, Sandbox()).resume([pool_of(project, closed=True, engine=Engine.RAY)])
    exposed = [path for path in pool.libraries if path.startswith(str(project))]
    assert (pool.release, exposed) == ("", [str(project / "app/__init__.py"), str(project / "app/prompts")])


def test_changed_source_is_reported_even_with_the_same_size_and_time(project: Path, store: ReleaseStore) -> None:
    source = project / "app/__init__.py"

    def build_image(result: int) -> list[str]:
        source.unlink()
        source.write_text(f"def work(task): return {result}")
        os.utime(source, (1, 1))
        pools[:] = Deployment(store, Sandbox()).resume([pool_of(project)])
        watch.compare()
        return watch.warnings()

    pools: list[Pool] = []
    watch = SourceWatch(store, lambda: pools)
    assert build_image(1) == []
    (warning,) = build_image(22)
    assert str(source) in warning
    assert pools[0].code_version in warning
    watch = SourceWatch(store, lambda: pools)  # the node restarts
    assert build_image(2) == [warning]
    assert build_image(1) == []
    source.unlink()
    watch.compare()
    assert watch.warnings() == [warning]
