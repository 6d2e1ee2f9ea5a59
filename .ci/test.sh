#!/usr/bin/env bash
# Builds and runs all tests of the workspace with cargo-nextest, or with cargo test if nextest is missing, and then the
# doctests and the tests of the SDKs, of the packages of a release, and of the web console. Their servers run
# $TIDEMILL_BIN. The last line is always 'N passed, N failed'. The exit code is 0 only if all tests pass.
#
# Passes its arguments to the test runner, for example: .ci/test.sh -p tidemill-core
set -euo pipefail
cd "$(dirname "$0")/.."
# Not every shell of root finds the tools for networks there.
export PATH="$PATH:/usr/sbin:/sbin"
log=$(mktemp)
trap 'rm -f "$log"' EXIT
passed=0
failed=0
status=0
scope=("$@")
[ ${#scope[@]} -gt 0 ] || scope=(--workspace)

# Adds up the results that `cargo test` prints for each test binary.
count_cargo_test() {
  passed=$((passed + $(sed -n 's/^test result: .* \([0-9]*\) passed;.*/\1/p' "$log" | awk '{n += $1} END {print n + 0}')))
  failed=$((failed + $(sed -n 's/^test result: .* \([0-9]*\) failed;.*/\1/p' "$log" | awk '{n += $1} END {print n + 0}')))
}

# Prints the number before a word in a runner's summary: nextest's line 'Summary [ 1s] 9 tests run: 8 passed, 1 failed',
# or vitest's line 'Tests  1 failed | 6 passed (7)'. The first argument is the beginning of the line.
summary() {
  sed 's/\x1b\[[0-9;]*m//g' "$log" | sed -n "s/^ *$1 .*[^0-9]\([0-9][0-9]*\) $2.*/\1/p" | awk '{n += $1} END {print n + 0}'
}

# Prints the number before a word in the summary of Playwright, which has a line such as '  7 passed (1.2m)' for each
# outcome.
page_summary() {
  sed 's/\x1b\[[0-9;]*m//g' "$log" | sed -n "s/^ *\([0-9][0-9]*\) $1\( (.*\)\{0,1\}$/\1/p" | awk '{n += $1} END {print n + 0}'
}

# Runs a script whose last line is 'N passed, N failed'. Its own numbers are indented, so nobody takes them for the total.
suite() {
  echo "== $1"
  "${@:2}" 2>&1 | tee "$log" | sed -u 's/^[0-9]* passed, /  &/' || status=1
  if [[ $(tail -n 1 "$log") =~ ^([0-9]+)\ passed,\ ([0-9]+)\ failed$ ]]; then
    passed=$((passed + BASH_REMATCH[1]))
    failed=$((failed + BASH_REMATCH[2]))
  fi
}

# The tests of JavaScript need Node.js 26 and npm.
if ! node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' 2> /dev/null || ! command -v npm > /dev/null; then
  node=$(.ci/node.sh)
  export PATH="$node:$PATH"
fi

# Some tests need something that a machine may lack. They fail without it, so that they never pass without running.
# Their names begin with the same word: leave them out here, and say so at the end.
skipped=""
skips=()
skip() {
  skips+=("$1")
  skipped+="SKIPPED: $2"$'\n'
}

probe=$(mktemp -d)
if mount -t tmpfs -o size=1m tmpfs "$probe" 2> /dev/null; then
  umount "$probe"
else
  skip mounted_ "tests that fill a disk (mounted_*), because this user cannot mount a tmpfs; run them as root"
fi
rmdir "$probe"
unshare --mount --net --pid --fork bash -c 'ip link add name a type bridge && ip link add name b type veth peer name c' 2> /dev/null ||
  skip namespaces_ "tests of the guides on several machines (namespaces_*), because this user cannot create networks; run them as root"
if TIDEMILL_HELM=$(.ci/helm.sh); then
  export TIDEMILL_HELM
else
  skip helm_ "tests of the Helm chart (helm_*), because Helm is missing and cannot be fetched"
fi
if TIDEMILL_PYTHON_UV=$(.ci/uv.sh); then
  export TIDEMILL_PYTHON_UV
else
  skip uv_ "tests that install Python packages (uv_*), because uv is missing and cannot be installed"
fi
compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || skip postgres_ "tests with PostgreSQL (postgres_*): install postgresql"
command -v mariadb-install-db > /dev/null || skip mariadb_ "tests with MariaDB (mariadb_*): install mariadb-server"
[ -x /usr/sbin/sshd ] || skip sftp_ "tests with OpenSSH (sftp_*): install openssh-server"
/usr/bin/python3 -c 'import aiosmtpd' 2> /dev/null || skip smtp_ "tests with a mail server (smtp_*): install python3-aiosmtpd"
.ci/s3.sh > /dev/null || skip s3_ "tests with a bucket (s3_*), because moto is missing and cannot be installed"
# Asks the kernel for its version of Landlock.
python3 -c 'import ctypes, sys; sys.exit(ctypes.CDLL(None).syscall(444, None, 0, 1) < 1)' ||
  skip landlock_ "tests of the sandbox for Python code (landlock_*), because the kernel does not offer Landlock"
command -v dpkg-deb > /dev/null ||
  skip debian_ "tests of the Debian package (debian_*), because dpkg-deb is missing; install dpkg"

# Property tests use the same values in each run, so that a failure belongs to the change that is tested. Another seed
# tries other values: PROPTEST_RNG_SEED=$RANDOM .ci/test.sh
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

nextest_filter=()
cargo_test_filter=()
if [ ${#skips[@]} -gt 0 ]; then
  nextest_filter=(-E "not test(/$(IFS='|'; echo "${skips[*]}")/)")
  cargo_test_filter=(--)
  for name in "${skips[@]}"; do cargo_test_filter+=(--skip "$name"); done
fi

if cargo nextest --version > /dev/null 2>&1; then
  # Many tests mostly wait, so more of them run than there are cores.
  export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) + 1))}
  cargo nextest run "${scope[@]}" "${nextest_filter[@]}" --no-fail-fast --no-tests=pass 2>&1 | tee "$log" || status=1
  passed=$(summary Summary passed)
  failed=$(($(summary Summary failed) + $(summary Summary 'timed out') + $(summary Summary 'exec failed')))
else
  cargo test "${scope[@]}" --no-fail-fast --lib --bins --tests "${cargo_test_filter[@]}" 2>&1 | tee "$log" || status=1
  count_cargo_test
fi

echo "== doctests"
# Show the output only after a failure, because it is long and empty for crates without doctests.
cargo test "${scope[@]}" --doc --no-fail-fast --quiet > "$log" 2>&1 || { status=1; cat "$log"; }
count_cargo_test

if [ $# -eq 0 ]; then
  suite "Python SDK" sdk/python/check.sh test
  suite "TypeScript SDK, and the scenarios for all SDKs" sdk/typescript/check.sh test
  suite "packages of a release" cluster/package/test.py
  echo "== web console"
  .ci/console.sh test 2>&1 | tee "$log" || status=1
  passed=$((passed + $(summary Tests passed)))
  failed=$((failed + $(summary Tests failed)))
  if command -v "${CHROMIUM:-chromium}" > /dev/null; then
    echo "== web console in Chromium"
    .ci/console.sh server 2>&1 | tee "$log" || status=1
    passed=$((passed + $(page_summary passed)))
    failed=$((failed + $(page_summary failed) + $(page_summary 'did not run')))
  else
    skipped+="SKIPPED: tests of the web console in a browser, because Chromium is missing and cannot be installed"$'\n'
  fi
fi

# If the build fails, no test runs. Count this as a failure.
if [ $status -ne 0 ] && [ "$failed" -eq 0 ]; then
  echo "test.sh: the tests did not complete (see above)" >&2
  failed=1
fi
printf '%s' "$skipped"
echo "$passed passed, $failed failed"
exit $status
