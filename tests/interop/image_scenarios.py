"""Real images from a real registry. `test_project_images.py` runs these tests as an ordinary user."""

from __future__ import annotations

import os
import socket
import stat
import sys
import tarfile
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest
import trio

from frontends.coding.cli.project.proposal import propose
from lending.protocol.effects.agent_io import Mode, Pool, Project, RunOutput, RunProgress
from tests.interop.test_coding_agents import MODELS
from tests.support import small_acp_agent
from tests.support.agents import bubblewrap, working
from tests.support.coding import KEY, TURN_S, lend, repository, submit, typed
from tests.support.forking import forked
from tests.support.npm import CACHE
from tests.support.processes import Federation
from tests.support.registry import ARCHITECTURE, TOOLS, Registry, layer, special, system
from tests.support.scripted_model import Say, ScriptedModel, Shell
from tests.unit.lending.agents.test_workspaces import POOL, turn
from zenmesh import files

MIB = 1 << 20
PATIENT = f"import lending.agents.run.lines as lines; lines.LOAD_S = {TURN_S}"  # other tests may load the machine
SETTINGS = """
setup = "psql -f schema.sql"
check = "lua test.lua"

[services.db]
command = '''
test -e $SERVICE_DATA/PG_VERSION || initdb --no-sync --no-locale -U shop $SERVICE_DATA
exec postgres -D $SERVICE_DATA -k /tmp -c fsync=off
'''
ready = "pg_isready"
"""
SHOP = {
    ".zenmesh.toml": SETTINGS,
    "schema.sql": "create table prices (cents int); insert into prices values (100), (250);\n",
    "cart.lua": "return io.popen('psql -Atc \"select max(cents) from prices\"'):read('n')\n",
    "test.lua": "assert(require('cart') == 350, 'the total is wrong')\nassert(os.getenv('EDITION') == 'first')\n",
}
DEV_CONTAINER = (
    '\ufeff// See https://example.org/dev\r\n{\r\n\t"image": "%s", /* Lua */\r\n\t"features": {},\r\n}\r\n'
)


@pytest.fixture(scope="module")
def registry(tmp_path_factory):
    assert os.getuid() != 0
    with Registry(tmp_path_factory.mktemp("registry")) as registry:
        yield registry


def repeat_result(request):
    return Say(request.results[-1].strip())


@pytest.fixture(scope="module")
def model():
    with ScriptedModel(KEY) as model:
        yield model


@pytest.fixture(scope="module")
def swarms(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("swarms"), partial(forked, prelude=PATIENT)) as federation:
        yield federation.form("bob", "alice", "carol")


def lend_to_bob(home, model, preset, *options):
    options = "--preset", preset, "--to", "bob", *MODELS[preset], *options
    lend(home, model, preset, *options, path=os.environ["AGENTS_PATH"])


def wait_for_offers(bob, type_, count):
    def has_them(_):
        return sum(row["type"] == type_ and bool(row["images"]) for row in bob.call("agents")["offers"]) == count

    bob.wait_until(has_them, "offers with images")


class TestConversations:
    def test_agent_fixes_a_project_and_all_turns_use_one_digest(self, swarms, model, registry, tmp_path):
        bob, alice, carol = swarms
        layers = system(), (CACHE / "image-tools.tar.gz").read_bytes()
        env = [f"PATH={TOOLS}/bin:/usr/bin", "PGHOST=/tmp", "PGUSER=shop", "PGDATABASE=postgres"]
        first, tag = registry.push("shop:1", *layers, env=[*env, "EDITION=first"]), f"{registry.host}/shop:1"
        shop = repository(tmp_path / "shop", SHOP | {".devcontainer/devcontainer.json": DEV_CONTAINER % tag})
        new = "--type", "claude", "--repo", shop, "--wait"
        lend_to_bob(alice, model, "claude")

        bare = repository(tmp_path / "bare", {".devcontainer.json": DEV_CONTAINER % tag})
        look = Shell("lua -v >&- 2>&- || echo no lua; postgres -V >&- 2>&- || echo no postgres")
        prompt = model.prompt("Look around.", look, repeat_result)
        ran = typed(bob, "task", "submit", "--type", "claude", "--repo", bare, "--wait", "--text", prompt)
        assert ran.out == "no lua\nno postgres\n"
        assert "not using the dev container: no lender allows" in ran.err

        (bare / ".zenmesh.toml").write_text(f'image = "{tag}"')
        ran = typed(bob, "task", "submit", "--type", "claude", "--repo", bare, "--text", "Work.", check=False)
        assert f"zenmesh lend claude --allow-image {registry.host}/shop`" in " ".join(ran.err.split())

        lend_to_bob(carol, model, "claude", "--allow-image", registry.host)
        wait_for_offers(bob, "claude", 1)
        mend = Shell("lua test.lua; sed -i s/max/sum/ cart.lua; lua test.lua && echo mended as $(id -un)")
        one = submit(bob, model.prompt("Mend the cart.", mend, repeat_result), *new)
        assert (one["state"], one["swarm"], one["image"]) == ("DONE", "carol", first), one["error"]
        assert one["check"]["status"] == "passed"
        assert "the total is wrong" in one["result"]
        assert one["result"].count("mended as") == 1
        assert f"pulling the image {tag}: unpacking" in typed(bob, "task", "logs", one["id"]).out
        assert f"{registry.host}/shop@{first.partition('@')[2][:19]}" in typed(carol, "agents").out
        assert f"claude allows {registry.host}; 1 stored locally" in typed(carol, "doctor", check=False).out

        moved = registry.push("shop:1", *layers, env=[*env, "EDITION=second"])
        typed(alice, "lend", "claude", "--allow-image", f"{registry.host}/shop")
        typed(carol, "lend", "claude", "--stop")
        wait_for_offers(bob, "claude", 1)
        prompt = model.prompt("Go on.", Shell("echo $EDITION $(lua -e \"print((require 'cart'))\")"), repeat_result)
        two = submit(bob, prompt, "--continue", one["id"], "--repo", shop, "--wait")
        assert (two["result"], two["swarm"], two["image"]) == ("first 350", "alice", first), two["error"]
        assert "Mend the cart." in model.requests[-1].text

        checked = typed(bob, "task", "check", two["id"], "--json").json
        assert (checked["state"], checked["check"]["status"], checked["image"]) == ("DONE", "passed", first), checked
        for home in swarms:
            stored = {
                name for pool in home.call("agents")["pools"] for name in pool.get("images", {}).get("stored", ())
            }
            assert stored == ({first.replace(":1@", "@")} if home is not carol else set())

        later = submit(bob, "Begin anew.", *new[:-1])
        assert later["image"] == moved
        typed(bob, "task", "cancel", later["id"])

    def test_a_project_is_proposed_and_tried_without_a_model(self, swarms, registry, tmp_path):
        env = [f"PATH={TOOLS}/bin:/usr/bin", "PGHOST=/tmp", "PGUSER=shop", "PGDATABASE=postgres", "EDITION=first"]
        image = registry.push("shop:2", system(), (CACHE / "image-tools.tar.gz").read_bytes(), env=env)
        shop = repository(tmp_path / "shop", SHOP | {".devcontainer.json": DEV_CONTAINER % f"{registry.host}/shop:2"})
        assert f'image = "{registry.host}/shop:2"' in propose(shop, on_image=True).text
        failed = typed(swarms[0], "project", "check", shop, check=False)
        assert (failed.code, "the total is wrong" in failed.out) == (6, True), failed
        (shop / "cart.lua").write_text(SHOP["cart.lua"].replace("max", "sum"))
        passed = typed(swarms[0], "project", "check", shop, "--json").json
        assert (passed["check"]["status"], passed["image"]) == ("passed", image)

    def test_the_project_of_a_lender_keeps_its_digest_in_a_conversation(self, swarms, model, registry, tmp_path):
        bob, _, carol = swarms
        registry.push("api:1", system(), env=["EDITION=first"])
        api = repository(tmp_path / "api", {".devcontainer.json": DEV_CONTAINER % f"{registry.host}/api:1"})
        lend_to_bob(carol, model, "codex", "--works-on", str(api), "--allow-image", registry.host, "--warm-s", "0")
        wait_for_offers(bob, "codex", 1)
        options = "--type", "codex"
        for _ in range(2):
            task = submit(bob, model.prompt("Look.", Shell("echo is-$EDITION"), repeat_result), *options, "--wait")
            assert "is-first" in task["result"], task
            registry.push("api:1", system(), env=["EDITION=second"])
            options = "--continue", task["id"]


@asynccontextmanager
async def lender(tmp_path, registry, pool=POOL, **settings):
    """Yield a function that runs a script on an image, and returns how it ended."""
    pool = replace(pool, **{"images": (registry.host,), **settings})
    async with working(tmp_path / "node", pool, sandbox=bubblewrap(tmp_path / "node")) as driver:

        async def run(image, script="true", conversation="one", **commands):
            project = Project(image=image, **commands)
            return await driver.script(script, **turn(driver, tmp_path, conversation, project=project))

        run.driver = driver
        yield run


def store_of(tmp_path):
    return tmp_path / "node/agents/.private/images"


def stored(tmp_path):
    return sorted(path.read_text() for path in store_of(tmp_path).glob("*/root/name"))


class TestSandbox:
    async def test_sandbox_root_is_the_image_and_stays_isolated(self, registry, tmp_path):
        other = registry.push("closed:other", layer({"empty": b""}), architecture="s390x")
        here = registry.push("closed:here", system(), env=["A=b c", "HOME=/root", "PATH=/usr/bin", "LANG=de"])
        image = registry.push_list("closed:1", {"s390x": other, ARCHITECTURE: here})
        script = "echo $A $HOME $LANG $(ls /usr) $(tail -n +3 /proc/net/dev | cut -d: -f1); "
        script += (
            f"for path in /x /usr/x /etc/x /run/lender/usr/x; do touch $path 2>&- && echo $path; done; ls {tmp_path}"
        )
        async with lender(tmp_path, registry) as run:
            assert (await run(image, f"{script} 2>&-; true")).value == b'"b c /tmp de bin lo"'
            notes = [body.note for body in run.driver.history if isinstance(body, RunProgress)]
            assert any("downloading" in note for note in notes)
            assert "is built for linux/s390x" in (await run(other)).error
            assert (await run("", "test -d /usr/share")).value is not None

    async def test_setup_adds_to_the_packages_of_the_image(self, registry, tmp_path):
        built = {
            "root/.rustup/toolchains/old/rustc": b"built",
            "root/.rustup/settings.toml": b"old",
            "gems/a": b"gem",
        }
        image = registry.push("packages:1", system(), layer(built), env=["GEM_HOME=/gems"])
        setup = "cd $RUSTUP_HOME; mkdir toolchains/new; echo new > settings.toml"
        script = "cd $RUSTUP_HOME; echo toolchains/* $(cat settings.toml toolchains/old/rustc) $(cat ${GEM_PATH%:}/a)"
        async with lender(tmp_path, registry) as run:
            for conversation in ("one", "one", "two"):
                ended = await run(image, script, conversation, setup=setup)
                assert ended.value == b'"toolchains/new toolchains/old new built gem"', ended

    async def test_a_setup_is_saved_for_one_digest(self, registry, tmp_path):
        first, second = (registry.push("setup:1", system(), env=[f"EDITION={name}"]) for name in ("a", "b"))
        setup = "mkdir deps; echo $EDITION $(cat /proc/sys/kernel/random/uuid) > deps/id"
        async with lender(tmp_path, registry) as run:
            ids = [
                (await run(image, "cat deps/id", conversation, setup=setup)).value
                for image, conversation in ((first, "one"), (first, "two"), (second, "three"), (second, "one"))
            ]
        assert (ids[0][:2], ids[2][:2]) == (b'"a', b'"b')
        assert ids == [ids[0], ids[0], ids[2], ids[2]]

    async def test_unused_images_are_evicted_and_the_others_survive_a_restart(self, registry, tmp_path):
        images = {
            name: registry.push(f"big:{name}", system(), layer({"name": name.encode(), "zeros": bytes(25 * MIB)}))
            for name in "abc"
        }
        async with lender(tmp_path, registry, images_mib=90) as run:
            for name in "abac":
                assert (await run(images[name], "cat /name")).value == f'"{name}"'.encode()
        assert stored(tmp_path) == ["a", "c"]
        (store_of(tmp_path) / "pulling/root").mkdir(parents=True)
        async with lender(tmp_path, registry, images_mib=90) as run:
            assert (await run(images["a"])).value is not None
            assert not any("pulling" in str(body.lines) for body in run.driver.history if isinstance(body, RunOutput))
            assert "does not allow" in (await run(images["a"].replace(registry.host, "localhost:1"))).error
            assert "failed to download" in (await run(images["a"].replace("big", "other"))).error
        assert not (store_of(tmp_path) / "pulling").exists()

    async def test_a_spare_process_serves_only_its_own_image(self, registry, tmp_path):
        images = {name: registry.push(f"spare:{name}", system(), env=[f"EDITION={name}"]) for name in "ab"} | {
            "-": ""
        }
        agent = small_acp_agent.__file__
        pool = Pool(type="test", command=(sys.executable, agent), mode=Mode.ACP, closed=True, readable=(agent,))
        async with lender(tmp_path, registry, pool) as run:
            for number, name in enumerate("aa-b"):
                project = Project(image=images[name], check="cat seen")
                order = turn(run.driver, tmp_path, str(number), project=project, saves=True)
                ended = await run.driver.script("$ echo ${EDITION:--} > seen", **order)
                assert ended.check.output == name, ended

    async def test_a_pull_ends_with_its_run(self, tmp_path):
        with socket.create_server(("127.0.0.1", 0)) as silent:
            registry = type("Silent", (), {"host": f"127.0.0.1:{silent.getsockname()[1]}"})
            async with lender(tmp_path, registry) as run:
                project = Project(image=f"{registry.host}/slow@sha256:{'0' * 64}")
                name = await run.driver.start("test-1", **turn(run.driver, tmp_path, project=project))
                await trio.lowlevel.wait_readable(silent)
                run.driver.stop(name)
                assert (await run.driver.ended(name)).error == "the run was stopped"
        assert os.listdir(store_of(tmp_path)) == []

    async def test_unusable_images_are_rejected_permanently(self, registry, tmp_path):
        refusals = {
            "based on musl": registry.push("no:musl", layer({"lib/ld-musl-x86_64.so.1": b"", "bin/sh": b""})),
            "no /bin/sh": registry.push("no:shell", system(), layer({"usr/bin/.wh.sh": b""})),
            "outside its registry": registry.push("no:urls", system(), urls=[f"http://{registry.host}/v2/"]),
        }
        async with lender(tmp_path, registry) as run:
            for why, image in refusals.items():
                ended = await run(image)
                assert (why in ended.error, ended.lost) == (True, False), ended


def state_of(directory):
    return {
        path: (status.st_mode, status.st_nlink, status.st_ctime_ns, path.is_file() and path.read_bytes())
        for path in (directory, *directory.rglob("*"))
        if (status := path.lstat())
    }


class TestHostileImages:
    async def test_symlinks_cannot_escape_the_image(self, registry, tmp_path):
        (outside := tmp_path / "outside").mkdir()
        for name in ("passwd", "profile", "secret"):
            (outside / name).write_text("of-the-lender")
        before, up = state_of(outside), "../" * 30 + str(outside)[1:]

        def link(target):
            return special(tarfile.SYMTYPE, str(target))

        attacks = [
            {"a": link(outside), "a/new": b"x", "b": link(up), "b/secret": b"x", f"{up}/more": b"x"},
            {"a": link(outside), "a/.wh.secret": b"", "a/.wh..wh..opq": b""},
            {"hard": special(tarfile.LNKTYPE, f"{up}/secret")},
            {name: link(outside) for name in ("etc", "home", "task", "run", "tmp")},
            {name: link(f"/oldroot{outside}") for name in ("home", "root", "etc/codex", "etc/hosts")},
            {f"etc/{name}": link(outside / name) for name in ("passwd", "profile", "group", "hosts")},
            {".": link(outside), "new": b"x"},
        ]
        works = 0
        async with lender(tmp_path, registry) as run:
            for number, entries in enumerate(attacks):
                image = registry.push(f"links:{number}", system(), layer(entries))
                ended = await run(image, "cat /a/* /b/* /hard /etc/* /home/* 2>&-; touch /a/x /b/x /etc/x 2>&-; true")
                assert "of-the-lender" not in str(ended)
                assert ended.value is not None or "cannot use the image" in ended.error, ended
                assert state_of(outside) == before, entries
                works += ended.value is not None
        assert works >= 4

    async def test_devices_and_setuid_files_are_plain_files(self, registry, tmp_path):
        entries = {
            "disk": special(tarfile.BLKTYPE, mode=0o666, devmajor=8),
            "dev/zero": special(tarfile.CHRTYPE, mode=0o666, devmajor=1, devminor=1),
            "etc/passwd": special(tarfile.FIFOTYPE),
            "usr/bin/su": special(tarfile.REGTYPE, mode=0o6777),
            "locked": special(tarfile.DIRTYPE, mode=0),
            "locked/su": special(tarfile.REGTYPE, mode=0o4111),
        }
        async with lender(tmp_path, registry) as run:
            ended = await run(
                registry.push("odd:1", system(), layer(entries)), "echo $(stat -c %A /disk /usr/bin/su)"
            )
        assert ended.value == b'"-rw-r--r-- -rwxr-xr-x"', ended
        assert stat.S_IMODE(store_of(tmp_path).stat().st_mode) == 0o700
        kinds = {stat.filemode(path.lstat().st_mode) for path in store_of(tmp_path).rglob("*")}
        assert all(kind[0] in "-dl" and "s" not in kind.lower() for kind in kinds), kinds

    async def test_image_environment_variables_apply_only_inside_the_sandbox(self, registry, tmp_path):
        (outside := tmp_path / "outside").mkdir()
        image = registry.push("env:1", system(), env=["LD_DEBUG=libs", f"LD_DEBUG_OUTPUT={outside}/log"])
        async with lender(tmp_path, registry) as run:
            assert b"libs" in (await run(image, "echo $LD_DEBUG")).value
        assert os.listdir(outside) == []

    @pytest.mark.parametrize("shape", ["download", "file", "files", "directories"])
    async def test_oversized_image_does_not_fill_the_disk(self, registry, tmp_path, shape):
        entries = {
            "download": lambda: {"noise": os.urandom(21 * MIB)},
            "file": lambda: {"zeros": bytes(200 * MIB)},
            "files": lambda: dict.fromkeys(map(str, range(60)), bytes(10 * MIB)),
            "directories": lambda: {f"{number}/{'d/' * 20}file": b"" for number in range(2000)},
        }[shape]()
        image, sizes = registry.push(f"huge:{shape}", layer(entries)), [0]

        async def measure():
            while True:
                await trio.sleep(0.05)
                try:
                    sizes.append(await trio.to_thread.run_sync(files.disk_usage, store_of(tmp_path)))
                except files.DirectoryError:
                    continue

        async with lender(tmp_path, registry, images_mib=20) as run, trio.open_nursery() as nursery:
            nursery.start_soon(measure)
            ended = await run(image)
            nursery.cancel_scope.cancel()
            run.driver.history.clear()
            assert (await run(image)).error == ended.error
            assert not any(isinstance(body, RunProgress) for body in run.driver.history)
        assert "image limit of 20 MiB" in ended.error, ended
        assert max(sizes) < {"download": MIB, "file": 25 * MIB, "files": 500 * MIB, "directories": 150 * MIB}[shape]
        assert os.listdir(store_of(tmp_path)) == []
