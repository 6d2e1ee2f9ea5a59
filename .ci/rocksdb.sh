#!/usr/bin/env bash
# Builds the static RocksDB library once per version into a cache folder, and prints the environment variables that make
# cargo link it. With the cache, no build of Tidemill compiles it again.
#
#   eval "$(.ci/rocksdb.sh)"           build the library if necessary, and set the variables
#   eval "$(.ci/rocksdb.sh release)"   the same with all optimisations, for releases and benchmarks
#   eval "$(.ci/rocksdb.sh demo)"      the same with the shortest build, if there is no library yet
#   eval "$(.ci/rocksdb.sh release aarch64)"
#                                      for another processor, with the cross compiler from `.ci/deps.sh dist`
#
# Optimising takes a third of the time, and tests do not need it. So without `release`, a first build is
# optimised less. If the optimised library is there already, everybody uses it.
#
# Concurrent callers build only once: the others wait for a lock. The link .rocksdb in the clone points to the library,
# so that editors and a plain `cargo build` find it too (see .cargo/config.toml).
#
# TIDEMILL_CACHE (default ~/.cache/tidemill) contains the library.
set -euo pipefail
here=$(cd "$(dirname "$0")/.." && pwd)
cache=${TIDEMILL_CACHE:-$HOME/.cache/tidemill}
version=$(sed -n 's/^rocksdb = { version = "=\{0,1\}\([0-9.]*\)".*/\1/p' "$here/Cargo.toml")
[ -n "$version" ] || { echo "rocksdb.sh: no rocksdb version found in Cargo.toml" >&2; exit 1; }
processor=${2:-$(uname -m)}
# Empty for this machine.
target=""; [ "$processor" = "$(uname -m)" ] || target=$processor-unknown-linux-gnu
# The folder's name contains the features, because other features need another library.
full="$cache/rocksdb-$version-lz4-$processor"
# Tidemill calls none of these parts, and the linker drops the functions of the C interface that do. If it reports an
# undefined symbol of RocksDB, take its part from this list. Releases have all parts.
unused='^tools/|^test_util/transaction|^db/(experimental|repair)|^table/(adaptive|external_table|sst_file_dumper)'
unused+='|^utilities/(agg_merge|backup|blob_db|cache_dump|cassandra|env_mirror|fault_injection|option_change)'
unused+='|^utilities/(persistent_cache|secondary_index|simulator_cache|sorted_run)'
unused+='|^utilities/transactions/(lock|optimistic|pessimistic|transaction_|write_)'
reduced=$full-$(cksum <<< "$unused" | cut -d ' ' -f 1)
folder=$full level=2 minutes=6 # -O2 is the level of RocksDB's own Makefile
if [ "${1:-}" != release ] && [ ! -f "$folder/librocksdb.a" ]; then
  folder=$reduced-quick level=1 minutes=4
fi
is_for_demo=false
if [ "${1:-}" = demo ] && { [ -f "$reduced-demo/librocksdb.a" ] || [ ! -f "$folder/librocksdb.a" ]; }; then
  folder=$reduced-demo level=0 minutes=2 is_for_demo=true
fi

# A normal build of RocksDB's 342 sources spends two thirds of its time on reading the same headers. This script
# compiles 12 files that include about 28 sources each. RocksDB's own Makefile has a similar file, `unity.cc`, and runs
# tests with it. The crate's own build script compiles the files with its usual flags; only its list of sources differs.
# The change is made in a copy of the crate, so that cargo's registry stays unchanged. The copy also creates no bindings
# for Rust, because Tidemill's own build does that.
groups=12
# Fewer files repeat less work, but each needs several GB of memory, and they keep only a few cores busy.
memory_kb=$(awk '/^MemAvailable:/ { print $2 }' /proc/meminfo 2> /dev/null || true)
# In a container, /proc shows the memory of the host.
for file in /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes; do
  limit=$(cat "$file" 2> /dev/null || true)
  if [[ $limit =~ ^[0-9]+$ ]] && [ $((limit / 1024)) -lt "${memory_kb:-0}" ]; then memory_kb=$((limit / 1024)); fi
done
if $is_for_demo && [ "${memory_kb:-0}" -gt 14000000 ] && [ "$(nproc)" -le 2 ]; then groups=2; fi

# Other systems' sed has no `-i` as on Linux.
edit() { sed "$2" "$1" > "$1.new" && mv "$1.new" "$1"; }

build() {
  echo "rocksdb.sh: building RocksDB for crate $version into $folder (once; about $minutes minutes on 2 cores)" >&2
  work=$(mktemp -d "$cache/build.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  mkdir -p "$work/src"
  cat > "$work/Cargo.toml" <<TOML
[package]
name = "rocksdb-once"
version = "0.0.0"
edition = "2021"
[workspace]
[lints.cargo]
unused_dependencies = "allow"
[dependencies]
rocksdb = { version = "=$version", default-features = false, features = ["bindgen-runtime", "lz4"] }
[profile.release]
opt-level = $level
TOML
  echo 'fn main() {}' > "$work/src/main.rs"
  # Use the librocksdb-sys version of the workspace's lock file, so that headers and library match.
  [ -f "$here/Cargo.lock" ] && cp "$here/Cargo.lock" "$work/Cargo.lock"
  # `cargo metadata` downloads the sources and prints their path.
  original=$(cd "$work" && cargo metadata --format-version 1 --quiet |
    grep -o '"manifest_path":"[^"]*/librocksdb-sys-[^"/]*/Cargo.toml"' | head -n 1 | cut -d '"' -f 4)
  [ -n "$original" ] || { echo "rocksdb.sh: cannot find the sources of librocksdb-sys" >&2; exit 1; }
  cp -R "$(dirname "$original")" "$work/sys"
  chmod -R u+w "$work/sys"
  left_out='^util/build_version.cc$'
  [ "$folder" = "$full" ] || left_out+="|$unused"
  grep -Ev "$left_out" "$work/sys/rocksdb_lib_sources.txt" | awk -v groups=$groups -v folder="$work/sys/rocksdb" '
    NF { sources[count++] = $1 }
    END {
      for (i = 0; i < count; i++) {
        file = sprintf("group_%02d.cc", int(i * groups / count))
        print "#include \"" sources[i] "\"" > (folder "/" file)
        if (file != last) print file
        last = file
      }
    }' > "$work/groups.txt"
  mv "$work/groups.txt" "$work/sys/rocksdb_lib_sources.txt"
  edit "$work/sys/build.rs" '/^fn bindgen_rocksdb/,/^}/d; /^    bindgen_rocksdb();/d'
  edit "$work/sys/Cargo.toml" '/^\[build-dependencies.bindgen\]/,/^$/d; s/"bindgen\/[a-z]*",*//'
  : > "$work/sys/src/lib.rs"
  edit "$work/Cargo.toml" 's/^rocksdb = .*/librocksdb-sys = { path = "sys", default-features = false, features = ["lz4"] }/'
  # RocksDB uses CRC32C for checksums. x86-64-v2 is the oldest CPU level that has it in hardware. On arm64, RocksDB asks
  # the kernel before it uses these instructions.
  case $processor in
    x86_64) flags=-march=x86-64-v2 ;;
    aarch64) flags=-march=armv8-a+crc+crypto ;;
    *) flags="" ;;
  esac
  # Huge pages for the compilers.
  export GLIBC_TUNABLES=${GLIBC_TUNABLES:-glibc.malloc.hugetlb=1}
  # Of lz4, the only code in C, this build needs only the headers.
  compile() {
    (cd "$work" && env -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC -u RUSTC_WRAPPER -u CARGO_TARGET_DIR RUSTFLAGS=--cap-lints=allow \
      CARGO_BUILD_BUILD_DIR="$work/target" CXXFLAGS="$flags -w" CFLAGS=-O0 \
      cargo build --release --quiet --target-dir "$work/target" ${target:+--target "$target"}) >&2
  }
  # Without optimisation, clang needs 0.6 of the time of g++. But not each clang can read the C++ library of its system.
  if $is_for_demo && [ -z "${CXX:-}" ] && command -v clang++ > /dev/null; then
    CXX=clang++ compile 2> /dev/null || { echo "rocksdb.sh: the build with clang++ has failed; trying the default compiler" >&2; compile; }
  else
    compile
  fi
  built=$(find "$work/target" -path '*librocksdb-sys*/out/librocksdb.a' | head -n 1)
  [ -n "$built" ] || { echo "rocksdb.sh: the build produced no librocksdb.a" >&2; exit 1; }
  # Renaming the file makes the library appear only when it is complete, even without flock.
  cp "$built" "$folder/librocksdb.a.$$" && mv "$folder/librocksdb.a.$$" "$folder/librocksdb.a"
}

if [ ! -f "$folder/librocksdb.a" ]; then
  mkdir -p "$folder"
  # The system releases this lock even if the process dies.
  if command -v flock > /dev/null; then
    exec 9> "$folder.lock"
    if ! flock --nonblock 9; then
      echo "rocksdb.sh: another process is building RocksDB; waiting for it" >&2
      flock 9
    fi
  fi
  [ -f "$folder/librocksdb.a" ] || build 9>&-
fi
# Cargo would keep the slow library of the demo in other builds, even after the link has changed.
if ! $is_for_demo && [ -z "$target" ] && [ "$(readlink "$here/.rocksdb" 2> /dev/null || true)" != "$folder" ]; then
  ln -sfn "$folder" "$here/.rocksdb" 2> /dev/null || true # a read-only clone can still build
fi
echo "export ROCKSDB_LIB_DIR='$folder'"
echo "export ROCKSDB_STATIC=1"
