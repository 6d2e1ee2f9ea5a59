#!/usr/bin/env bash
# Checks for the tools that a build needs besides Rust, and installs missing ones with apt: a C++ compiler and libclang
# (for RocksDB and its bindings), make, pkg-config and git.
#
# With the argument `test` or `campaign` it also installs the system tools of the fault campaigns (ip, tc, nft, cc).
# With `test` it installs cargo-nextest, the test runner, which takes minutes to compile. With `test` or `pages` it
# installs Chromium for the tests of the web console. These tools are optional: without them, a message says which tests
# are skipped. With `test` it also installs promtool, which the tests of cluster/monitoring need, Python for the tests of
# Python code, the servers for the tests of connectors, and the programs that the commands in our guides use.
# With `dist` and the names of processors, it installs the cross compilers and emulators that `make dist` needs.
# `.ci/bare.sh` tries all of this on a new machine.
set -euo pipefail

say() { echo "deps: $*"; }
has() { command -v "$1" > /dev/null 2>&1; }

has_libclang() {
  [ -n "${LIBCLANG_PATH:-}" ] && return 0
  local file
  for file in /usr/lib/llvm-*/lib/libclang[.-]*so* /usr/lib64/libclang[.-]*so* /usr/lib/libclang[.-]*so* \
    /usr/lib/*-linux-gnu/libclang[.-]*so* /Library/Developer/CommandLineTools/usr/lib/libclang.dylib; do
    case $file in
      */libclang-cpp*) ;; # the C++ interface, which comes with other packages too and is of no use to bindgen
      *) [ -e "$file" ] && return 0 ;;
    esac
  done
  return 1
}

if ! has cargo; then
  say "Rust is missing. Install it from https://rustup.rs (1.100 or later) and run this again." >&2
  exit 1
fi

missing=()
has g++ || has clang++ || missing+=(g++)
has_libclang || missing+=(libclang-dev clang)
has make || missing+=(make)
has pkg-config || missing+=(pkg-config)
has git || missing+=(git)

if [ "${1:-}" = dist ]; then
  has readelf || missing+=(binutils)
  has dpkg-deb || missing+=(dpkg)
  python3 -c 'import ensurepip, venv' 2> /dev/null || missing+=(python3-venv)
  for processor in "${@:2}"; do
    [ "$processor" != "$(uname -m)" ] || continue
    has "$processor-linux-gnu-g++" || missing+=("g++-${processor/_/-}-linux-gnu")
    has "qemu-$processor" || missing+=(qemu-user)
    target=$processor-unknown-linux-gnu
    if [ ! -d "$(rustc --print target-libdir --target "$target")" ] && ! rustup target add "$target"; then
      say "Rust's library for $target is missing. Install it, or run: make dist PROCESSORS=$(uname -m)" >&2
      exit 1
    fi
  done
fi

as_root=""
if [ "$(id -u)" -ne 0 ]; then
  if has sudo; then as_root=sudo; [ -t 0 ] || as_root="sudo -n"; else as_root=none; fi
fi

# Refresh the package lists first: they may be old, or missing in a container.
apt_install() {
  # Name the variable here, because sudo does not pass it on.
  $as_root apt-get update -qq &&
    $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" > /dev/null
}

# Debian starts a server when it is installed, and at each boot. Tests must not open ports on somebody's machine.
install_servers() {
  local policy=/usr/sbin/policy-rc.d is_ours=false status=0 package
  if [ ! -e $policy ]; then
    is_ours=true
    printf '#!/bin/sh\nexit 101\n' | $as_root install /dev/stdin $policy
  fi
  apt_install "$@" || status=$?
  if $is_ours; then $as_root rm -f $policy; fi
  for package in "$@"; do
    case $package in
      postgresql) $as_root update-rc.d postgresql disable ;;
      mariadb-server) $as_root update-rc.d mariadb disable ;;
      openssh-server) $as_root update-rc.d ssh disable ;;
    esac > /dev/null 2>&1 || true
  done
  return $status
}

if [ ${#missing[@]} -gt 0 ]; then
  if ! has apt-get || [ "$as_root" = none ]; then
    say "missing: ${missing[*]} (Debian's names). Install them with your system's package manager and run this again." >&2
    exit 1
  fi
  say "missing: ${missing[*]}; installing with apt"
  apt_install "${missing[@]}"
  say "installed ${missing[*]}"
fi

# Only root can break links and drop packets, so only root needs these tools.
if [[ "${1:-}" =~ ^(test|campaign)$ ]] && [ "$(id -u)" -eq 0 ]; then
  PATH="$PATH:/usr/sbin:/sbin"
  means=()
  if ! has ip || ! has tc; then means+=(iproute2); fi
  has nft || means+=(nftables)
  has cc || means+=(gcc libc6-dev)
  if [ ${#means[@]} -gt 0 ] && has apt-get; then
    say "missing for fault campaigns: ${means[*]}; installing with apt"
    if apt_install "${means[@]}"; then
      say "installed ${means[*]}"
    else
      say "${means[*]} cannot be installed here; skipping the faults that need them"
    fi
  elif [ ${#means[@]} -gt 0 ]; then
    say "missing for fault campaigns: ${means[*]} (Debian's names); skipping the faults that need them"
  fi
fi

if [ "${1:-}" = test ]; then
  means=()
  has curl || means+=(curl)
  has jq || means+=(jq)
  has openssl || means+=(openssl)
  # Debian has a package of its own for the module that creates environments.
  python3 -c 'import ensurepip, venv' 2> /dev/null || means+=(python3-venv)
  if [ ${#means[@]} -gt 0 ]; then
    say "missing for tests: ${means[*]}; installing with apt"
    if [ "$as_root" != none ] && has apt-get && apt_install "${means[@]}"; then
      say "installed ${means[*]}"
    else
      say "${means[*]} cannot be installed here (Debian's names); install them, or the tests that need them fail"
    fi
  fi
fi

# The tests of connectors start these servers themselves, each on a port of its own.
if [ "${1:-}" = test ]; then
  means=()
  compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || means+=(postgresql)
  has mariadb-install-db || means+=(mariadb-server)
  [ -x /usr/sbin/sshd ] || means+=(openssh-server)
  /usr/bin/python3 -c 'import aiosmtpd' 2> /dev/null || means+=(python3-aiosmtpd)
  has openssl || means+=(openssl)
  if [ ${#means[@]} -gt 0 ] && [ "$as_root" != none ] && has apt-get; then
    say "missing for tests of connectors: ${means[*]}; installing with apt, without their services"
    install_servers "${means[@]}" || say "${means[*]} cannot be installed here; skipping the tests that need them"
  fi
fi

# Some tests of the web console need a browser. CHROMIUM can name one that is not in the PATH.
if [[ "${1:-}" =~ ^(test|pages)$ ]] && ! has "${CHROMIUM:-chromium}"; then
  if [ "$as_root" != none ] && has apt-get; then
    say "missing for tests of the web console: chromium; installing with apt"
    apt_install chromium || true
  fi
  if has chromium; then say "installed chromium"; else say "chromium is missing; skipping the tests that need it"; fi
fi

# Takes promtool from Debian's package. Installing the package would also start a server and bring its web pages.
install_promtool() {
  local work
  work=$(mktemp -d)
  (cd "$work" && $as_root apt-get update -qq && apt-get download -qq prometheus &&
    dpkg-deb --fsys-tarfile prometheus_*.deb | tar -x ./usr/bin/promtool &&
    $as_root install usr/bin/promtool /usr/local/bin/promtool) > /dev/null 2>&1 || true
  rm -rf "$work"
}

if [ "${1:-}" = test ] && ! has promtool; then
  if [ "$as_root" != none ] && has apt-get && has dpkg-deb; then
    say "missing for tests of cluster/monitoring: promtool; taking it from Debian's package prometheus"
    install_promtool
  fi
  if has promtool; then
    say "installed promtool"
  else
    say "promtool cannot be installed here, so the tests of cluster/monitoring will fail: install Prometheus 2.42 or later"
  fi
fi

# cargo-nextest runs each test in its own process with a time limit. The fallback is `cargo test`, which is slower and
# does not stop tests that hang.
if [ "${1:-}" = test ] && ! has cargo-nextest && [ -z "${TIDEMILL_NO_NEXTEST:-}" ]; then
  say "cargo-nextest is missing; installing it (TIDEMILL_NO_NEXTEST=1 prevents this)"
  # Use a temporary target folder for this build. The version is fixed, because the newest one may need a newer Rust, or
  # crates that a package cache does not have yet.
  if env -u CARGO_TARGET_DIR cargo install --quiet --locked cargo-nextest --version 0.9.143; then
    say "installed cargo-nextest"
  else
    say "cargo-nextest cannot be installed here; tests will run with cargo test"
  fi
fi
say "everything is installed"
