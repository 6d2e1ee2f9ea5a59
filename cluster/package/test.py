#!/usr/bin/env python3
"""Installs the files of a release into empty folders, and runs a flow with each. Ends with 'N passed, N failed'.

    cluster/package/test.py           packs $TIDEMILL_BIN and the tidemill-agent beside it first (`make test`)
    cluster/package/test.py FOLDER    tries finished files, those for this machine's processor (`make dist`)

Needs npm's registry for the dependencies of the TypeScript library.
"""

import contextlib
import csv
import gzip
import json
import os
import platform
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
import urllib.request
import zipfile
from pathlib import Path

import elf
import pack

WAIT_SECONDS_MAX = 300
HERE = next(processor for processor in elf.PROCESSORS.values() if processor.linux == platform.machine())
VERSION = pack.checked_version()
PACK = pack.ROOT / "cluster/package/pack.py"
FLOW = """\
name: hello
graph:
  nodes: [{id: greet, componentId: transform, function: jsonata, fields: {expression: "{'text': 'Hello ' & name}"}}]
  edges: []
"""


def run(*command: str | Path, cwd: Path | None = None, succeeds: bool = True) -> str:
    """Returns the output of a command, or its errors if it must fail."""
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX, check=False)
    assert (result.returncode == 0) == succeeds, f"{command}: exit {result.returncode}\n{result.stdout}{result.stderr}"
    return result.stdout if succeeds else result.stderr


def addresses(server: subprocess.Popen) -> tuple[str, str]:
    """Returns the addresses of the console and of gRPC, once the server has printed them."""
    text = ""
    while not (found := re.search(r"Console +(\S+)\n.*gRPC +(\S+)\n", text, re.S)):
        assert select.select([server.stdout], [], [], WAIT_SECONDS_MAX)[0], f"the server is silent after:\n{text}"
        more = server.stdout.read(4096)
        assert more, f"the server has ended after:\n{text}"
        text += more.decode(errors="replace")
    return found[1], found[2]


def download(address: str) -> bytes:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    request = urllib.request.Request(address, headers={"Accept-Encoding": "gzip"})
    with opener.open(request, timeout=WAIT_SECONDS_MAX) as answer:
        return gzip.decompress(answer.read()) if answer.headers["Content-Encoding"] == "gzip" else answer.read()


def run_flow(program: Path, work: Path) -> None:
    """Starts `tidemill dev`, runs a flow, loads the console, and stops the server."""
    ports = [f"--{port}=127.0.0.1:0" for port in ("grpc", "http", "peer")]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "bufsize": 0}
    with subprocess.Popen([program, "dev", *ports], cwd=work, start_new_session=True, **output) as server:
        try:
            console, grpc = addresses(server)
            client = [program, "--endpoint", grpc, "--timeout=2m"]
            (work / "hello.yaml").write_text(FLOW)
            run(*client, "flow", "apply", work / "hello.yaml", "--publish", "--start")
            assert "Hello tide" in run(*client, "execution", "start", "hello", '--data={"name": "tide"}', "--wait")
            script = re.search(r'src="/console/([^"]+\.js)"', download(console).decode())
            assert script and download(console + script[1]), "the program has no console"
            server.terminate()
            # The output ends only when all processes have ended, also the one behind npm's launcher.
            rest, _ = server.communicate(timeout=WAIT_SECONDS_MAX)
            assert server.returncode == 0, f"exit {server.returncode}:\n{rest.decode(errors='replace')}"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


def has_licences(folder: Path) -> bool:
    others = (folder / "THIRD-PARTY-LICENSES").read_text("utf-8")
    return "Apache License" in (folder / "LICENSE").read_text() and "The LevelDB Authors" in others


def checksums_cover_all_files(release: Path, _work: Path) -> None:
    checked = re.findall(r"^(\S+): ", run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=release), re.M)
    assert {*checked, "SHA256SUMS"} == set(os.listdir(release)), checked


def wheels_list_their_files_and_keep_the_promise_of_their_tag(release: Path, work: Path) -> None:
    wheels = sorted(release.glob("*.whl"))
    assert len(wheels) >= 2, wheels
    for wheel in wheels:
        tag = wheel.stem.split("-", 2)[2]
        with zipfile.ZipFile(wheel) as archive:
            files = {name: archive.read(name) for name in archive.namelist()}
        about = f"tidemill-{pack.python_version(VERSION)}.dist-info"
        assert f"Tag: {tag}\n" in files[f"{about}/WHEEL"].decode()
        record = csv.reader(files.pop(f"{about}/RECORD").decode().splitlines())
        expected = {name: f"sha256={pack.wheel_hash(content)}" for name, content in files.items()}
        assert {name: digest for name, digest, _ in record if digest} == expected
        program = files.get(about.replace(".dist-info", ".data/scripts/tidemill"))
        assert (program is None) == (tag == "py3-none-any"), wheel
        if "manylinux" in tag:
            (work / "program").write_bytes(program)
            processor = elf.processor_of(work / "program")
            assert tag.endswith(processor.linux) and not elf.excess_needs(work / "program", processor), wheel


def pip_installs_a_server_with_its_console(release: Path, work: Path) -> None:
    run(sys.executable, "-m", "venv", work / "venv")
    programs = work / "venv/bin"
    # pip itself must choose the wheel with the program.
    run(programs / "pip", "--isolated", "install", "--no-index", "--pre", "--find-links", release, "tidemill")
    run(programs / "python", "-c", "from tidemill import Client, Worker", cwd=work)
    (licences,) = work.glob("venv/lib/*/site-packages/tidemill-*.dist-info/licenses")
    assert has_licences(licences)
    run_flow(programs / "tidemill", work)


def npm_installs_a_server_with_its_console(release: Path, work: Path) -> None:
    os.environ["PATH"] = f"{run(pack.ROOT / '.ci/node.sh').strip()}:{os.environ['PATH']}"
    (work / "package.json").write_text("{}")
    files = [release / f"tidemill-{VERSION}.tgz", release / f"tidemill-linux-{HERE.npm}-{VERSION}.tgz"]
    # Our own packages must come from the files: nothing listens at this address.
    only_files = ["--@tidemill:registry=http://127.0.0.1:1", "--fetch-retries=0"]
    run("npm", "install", "--prefer-offline", "--ignore-scripts", "--no-audit", *only_files, *files, cwd=work)
    manifest = json.loads((work / "node_modules/tidemill/package.json").read_text())
    assert manifest["optionalDependencies"][f"@tidemill/linux-{HERE.npm}"] == VERSION
    imports = "import { Client, Worker } from 'tidemill'; import 'tidemill/testing'"
    run("node", "--input-type=module", "--eval", imports, cwd=work)
    assert has_licences(work / f"node_modules/@tidemill/linux-{HERE.npm}")
    run_flow(work / "node_modules/.bin/tidemill", work)


def archive_has_both_programs_and_suits_the_dockerfile(release: Path, work: Path) -> None:
    (added,) = re.findall(r"^ADD (\S+)", (release / "Dockerfile").read_text(), re.M)
    archive = added.replace("$TARGETARCH", HERE.debian)
    run("tar", "-xzf", release / archive, cwd=work)
    folder = work / archive.removesuffix(".tar.gz")
    assert has_licences(folder)
    assert VERSION in run(folder / "tidemill-agent", "--version")
    run_flow(folder / "tidemill", work)


def debian_package_has_the_program_and_names_its_libraries(release: Path, work: Path) -> None:
    package = release / f"tidemill_{VERSION.replace('-', '~')}_{HERE.debian}.deb"
    run("dpkg-deb", "--extract", package, work)
    assert VERSION in run(work / "usr/bin/tidemill", "--version")
    assert (work / "usr/share/doc/tidemill/THIRD-PARTY-LICENSES.gz").is_file()
    is_portable = not elf.excess_needs(work / "usr/bin/tidemill", HERE)
    assert (elf.DEBIAN_LIBRARIES in run("dpkg-deb", "--field", package, "Depends")) == is_portable


def refusal(work: Path, program: bytes, *options: str) -> str:
    """Returns the error with which pack.py refuses a program."""
    (work / "tidemill").write_bytes(program)
    (work / "tidemill").chmod(0o755)
    error = run(PACK, *options, work / "out", work, succeeds=False)
    assert os.listdir(work) == ["tidemill"], "a refused release must leave no files"
    return error


def program_that_needs_more_than_the_tag_allows_is_refused(_release: Path, work: Path) -> None:
    small = Path("/bin/true").read_bytes()
    assert "GLIBC_2.99" in refusal(work, re.sub(rb"GLIBC_2\.\d\d\0", b"GLIBC_2.99\0", small))
    assert "libz.so.1" in refusal(work, small.replace(b"libc.so.6", b"libz.so.1"))
    assert "/xx-linux" in refusal(work, small.replace(b"/ld-linux", b"/xx-linux"))
    assert elf.is_old_enough("GLIBCXX_3.4.30") and elf.is_old_enough("GLIBC_2.4")
    assert not any(map(elf.is_old_enough, ["GLIBCXX_3.4.31", "GLIBC_2.36", "GLIBC_ABI_DT_RELR", "ZLIB_1.2"]))


def program_of_another_version_is_refused(_release: Path, work: Path) -> None:
    assert f"instead of tidemill {VERSION}" in refusal(work, Path("/bin/true").read_bytes(), "--trial")


TESTS = [
    checksums_cover_all_files,
    wheels_list_their_files_and_keep_the_promise_of_their_tag,
    pip_installs_a_server_with_its_console,
    npm_installs_a_server_with_its_console,
    archive_has_both_programs_and_suits_the_dockerfile,
    debian_package_has_the_program_and_names_its_libraries,
    program_that_needs_more_than_the_tag_allows_is_refused,
    program_of_another_version_is_refused,
]


def pack_trial(release: Path, programs: Path) -> None:
    run(pack.TYPESCRIPT / "check.sh", "build")
    run(PACK, "--trial", release, programs)


def passes(test, release: Path, folder: Path) -> bool:
    try:
        test(release, folder)
    except Exception:
        print(f"FAILED {test.__name__}\n{traceback.format_exc()}", flush=True)
        return False
    print(f"ok {test.__name__}", flush=True)
    return True


def main() -> bool:
    programs = Path(os.environ.get("TIDEMILL_BIN", pack.ROOT / "target/debug/tidemill")).resolve().parent
    # Users have none of these variables, and npm's launcher must find the program without them.
    for name in [name for name in os.environ if name.startswith("TIDEMILL_")]:
        if name not in ("TIDEMILL_CACHE", "TIDEMILL_PYTHON_UV"):
            del os.environ[name]
    if not shutil.which("dpkg-deb"):
        print("SKIPPED: the test of the Debian package, because dpkg-deb is missing; install dpkg")
        TESTS.remove(debian_package_has_the_program_and_names_its_libraries)
    with tempfile.TemporaryDirectory() as work:
        release = Path(sys.argv[1]).resolve() if sys.argv[1:] else Path(work, "release")
        results = [] if sys.argv[1:] else [passes(pack_trial, release, programs)]
        if all(results):
            results += [passes(test, release, Path(tempfile.mkdtemp(dir=work))) for test in TESTS]
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return all(results)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
