#!/usr/bin/env bash
# Tries the scripts that prepare `make test` on a machine that has only Rust, git and a compiler: a new Debian in a
# folder, once as root and once as a user with sudo. Run it as root after a change to these scripts. Needs debootstrap.
#
#   .ci/bare.sh                  run all of them (about 5 minutes)
#   .ci/bare.sh 'make test'      run another command, in both ways
#
# TIDEMILL_CACHE (default ~/.cache/tidemill) contains the new Debian, and RocksDB if it is there already.
set -euo pipefail
cd "$(dirname "$0")/.."

prepare() {
  .ci/deps.sh test
  .ci/rocksdb.sh
  .ci/console.sh
  test -f console/dist/index.html
  .ci/uv.sh
  .ci/helm.sh || true # its server cannot be reached everywhere
  for program in promtool chromium jq curl; do "$program" --version | head -n 1; done
}
commands=${1:-$(declare -f prepare); prepare}

cache=${TIDEMILL_CACHE:-$HOME/.cache/tidemill}
debian=$cache/bare-debian
rust=$(rustc --print sysroot)
# Compiling the test runner takes minutes. Set this to nothing to try that too.
export TIDEMILL_NO_NEXTEST=${TIDEMILL_NO_NEXTEST-1}

if [ ! -d "$debian" ]; then
  rm -rf "$debian.new"
  debootstrap --variant=minbase --include=ca-certificates,g++,git,make,sudo bookworm "$debian.new"
  mv "$debian.new" "$debian"
fi

# Runs in a mount namespace of its own, so that everything is unmounted at the end. The first arguments are the user and
# a folder for the changes.
try() {
  set -euo pipefail
  local user=$1 work=$2 home=/root root=$2/root
  mkdir -p "$work"/{changes,work,root}
  mount -t overlay overlay -o "lowerdir=$debian,upperdir=$work/changes,workdir=$work/work" "$root"
  mount -t proc proc "$root/proc"
  mount --rbind /dev "$root/dev"
  cp /etc/resolv.conf "$root/etc/"
  echo "127.0.0.1 localhost $(uname -n)" > "$root/etc/hosts"
  # Companies often have an authority of their own.
  cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/"
  mkdir "$root/opt/rust"
  mount --bind -o ro "$rust" "$root/opt/rust"
  if [ "$user" != root ]; then
    home=/home/$user
    chroot "$root" useradd --create-home "$user"
    echo "$user ALL=(ALL) NOPASSWD: ALL" > "$root/etc/sudoers.d/$user"
  fi
  mkdir -p "$root$home/tidemill" "$root$home/.cache/tidemill"
  git ls-files -z --cached --others --exclude-standard | tar -c --null --files-from=- --ignore-failed-read | tar -x -C "$root$home/tidemill"
  # The packages of a release get the time of the last commit.
  git -C "$root$home/tidemill" init --quiet
  git -C "$root$home/tidemill" add --all
  git -C "$root$home/tidemill" -c user.name=bare -c user.email=bare@localhost commit --quiet --message copy
  for library in "$cache"/rocksdb-*/librocksdb.a; do
    if [ -f "$library" ]; then cp -r "$(dirname "$library")" "$root$home/.cache/tidemill/"; fi
  done
  chroot "$root" chown -R "$user:" "$home"
  chroot --userspec="$user:" "$root" /usr/bin/env -i HOME="$home" USER="$user" TIDEMILL_NO_NEXTEST="$TIDEMILL_NO_NEXTEST" \
    NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt PATH=/opt/rust/bin:/usr/local/bin:/usr/bin:/bin \
    bash -euc "cd ~/tidemill; $3"
}
export -f try
export debian cache rust

failed=0
for user in root builder; do
  echo "== bare.sh: as $user"
  work=$(mktemp -d)
  unshare --mount --pid --fork --kill-child bash -c 'try "$@"' try "$user" "$work" "$commands" || failed=1
  rm -rf "$work"
done
[ $failed -eq 0 ] && echo "bare.sh: everything works on a new machine"
