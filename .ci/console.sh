#!/usr/bin/env bash
# Builds the web console into console/dist, from where `cargo build` takes it into the binary. Does nothing if the
# sources have not changed since the last build.
#
#   .ci/console.sh           build
#   .ci/console.sh test      run the tests of functions
#   .ci/console.sh pages     run the tests of pages in Chromium, with recorded data
#   .ci/console.sh server    run the tests of pages in Chromium, with servers that run $TIDEMILL_BIN
#   .ci/console.sh lint      check the types and the format
#   .ci/console.sh format    format the sources
#   .ci/console.sh screenshots
#                            take the pictures in docs/console, with a server that runs $TIDEMILL_BIN
#
# Needs no Node.js: if there is none, or an old one, node.sh fetches one. Without a network this script says so
# and succeeds, because the server also works without its console.
#
# TIDEMILL_CACHE (default ~/.cache/tidemill) contains Node.js and the consoles that were built before.
set -euo pipefail
cd "$(dirname "$0")/../console"
cache=${TIDEMILL_CACHE:-$HOME/.cache/tidemill}
say() { echo "console: $*" >&2; }
# Playwright needs the path of the browser.
CHROMIUM=$(command -v "${CHROMIUM:-chromium}" || echo /usr/bin/chromium)
export CHROMIUM

# Everything that the result depends on.
hash=$(
  find . ../proto/tidemill/v1 ../docs/errors ../LICENSE -type f \
    -not -path './node_modules/*' -not -path './dist*' -not -path './src/api/generated/*' -not -path './tests/*' \
    -not -path './test-results/*' -not -name .built -print0 |
    LC_ALL=C sort -z | xargs -0 sha256sum | sha256sum | cut -c 1-32
)
built=$cache/console/$hash

# Installs the packages if the list of packages has changed.
install_packages() {
  if ! cmp -s package-lock.json node_modules/.installed; then
    npm ci --ignore-scripts --no-audit --no-fund --loglevel error >&2 || return 1
    cp package-lock.json node_modules/.installed
  fi
}

prepare() {
  local node
  node=$(../.ci/node.sh) || return 1
  export PATH="$node:$PATH"
  install_packages
}

build() {
  if [ -f dist/index.html ] && [ "$(cat .built 2> /dev/null)" = "$hash" ]; then return; fi
  if [ ! -d "$built" ]; then
    say "building the web console (about 20 s, the first time 1 minute)"
    if ! prepare; then
      rm -rf dist
      say "cannot build the web console here: it needs Node.js 26, or a network to fetch it"
      say "the server works without it; run 'make console' later"
      return
    fi
    npm run --silent build >&2
    # Another build may finish at the same time with the same result.
    mkdir -p "$cache/console"
    copy=$(mktemp -d "$cache/console/new.XXXXXX")
    cp -R dist/. "$copy"
    chmod 755 "$copy"
    mv -T "$copy" "$built" 2> /dev/null || rm -rf "$copy"
    find "$cache/console" -mindepth 1 -maxdepth 1 -mtime +30 -exec rm -rf {} +
  else
    rm -rf dist
    cp -R "$built" dist
  fi
  echo "$hash" > .built
}

# Runs a script of package.json that checks something. Skips it if there is no Node.js. The first argument says what it
# checks.
check() {
  local what=$1
  shift
  if ! prepare || ! npm run --silent proto; then
    say "SKIPPED: the $what of the web console, because Node.js is missing and cannot be fetched"
    return
  fi
  npm run --silent "$@"
}

case ${1:-build} in
  build) build ;;
  test) check "tests of functions" test ;;
  pages) check "tests of pages" pages ;;
  server) check "tests with a server" pages:server ;;
  screenshots) prepare && npm run --silent screenshots ;;
  lint) check lint lint ;;
  format) prepare && npm run --silent format ;;
  *) say "unknown argument: $1"; exit 2 ;;
esac
