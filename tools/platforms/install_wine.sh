#!/usr/bin/env bash
# Installs a Windows CPython that runs under Wine, with Folkmoot's dependencies and the test tools:
#
#   tools/platforms/install_wine.sh DIR
#
# DIR/python then runs it. This needs x86-64 Linux, micromamba, binutils and 1.6 GB. As root on
# Debian, it also installs Wine. It exits with 77 if it cannot get these tools.
set -euo pipefail
dir=$(realpath -m "$1")
script=$(realpath "$0")
cd "$(dirname "$script")/../.."
version=3.11 # later ones make WMI queries that crash Wine 8
wine=/usr/lib/wine/wine64

unavailable() { echo "Cannot set up Wine: $1."; exit 77; }

[[ $(uname -sm) == 'Linux x86_64' ]] || unavailable 'it needs x86-64 Linux'
for tool in micromamba ld; do
  command -v $tool >/dev/null || unavailable "$tool is not installed"
done
if [[ ! -x $wine ]] && ((EUID == 0)) && command -v apt-get >/dev/null; then
  export DEBIAN_FRONTEND=noninteractive
  { apt-get update && apt-get install -y --no-install-recommends wine64 wine; } >/dev/null || true
fi
[[ -x $wine ]] || unavailable "$wine is missing (on Debian: sudo apt install wine64 wine)"

stamp=$(cat "$script" pyproject.toml constraints.txt tools/platforms/requirements.txt | sha256sum)
[[ $(cat "$dir/stamp" 2>/dev/null) == "$stamp" ]] && exit 0
echo "Installing Python $version for Windows into $dir ..."

if [[ ! -x $dir/tools/bin/uv ]]; then
  micromamba create -qy -p "$dir/env" --platform win-64 --override-channels -c conda-forge \
    "python=$version" >/dev/null || unavailable 'Python for Windows could not be downloaded'
  rm -rf "$dir/env/lib"            # Wine ignores case, and would take it for Lib
  rm -rf "$dir/env/share/zoneinfo" # Python from python.org has no time zone database
  python3 -m venv "$dir/tools"
  "$dir/tools/bin/pip" install -q --disable-pip-version-check -c constraints.txt uv
fi

grep -v '^numpy==' constraints.txt >"$dir/constraints.txt"
# uv, unlike pip, evaluates environment markers for the target platform.
"$dir/tools/bin/uv" pip install -q --python "$dir/tools/bin/python" \
  --target "$dir/env/Lib/site-packages" --python-platform windows --python-version $version \
  -r pyproject.toml --extra gateway -c "$dir/constraints.txt" \
  -r tools/platforms/requirements.txt numpy==1.26.4

# Extensions written in Rust import ProcessPrng, which Wine 8 lacks. Forward it to RtlGenRandom.
printf 'LIBRARY bcryptprimitives\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$dir/prng.def"
ld -m i386pep --shared --entry 0 -o "$dir/env/bcryptprimitives.dll" "$dir/prng.def"

cat >"$dir/wine" <<END
#!/bin/sh
export WINEPREFIX="$dir/prefix" WINEPATH="Z:$dir/env/Library/bin" WINEDEBUG=\${WINEDEBUG:--all}
export WINEDLLOVERRIDES=mscoree,mshtml,winemenubuilder.exe,winedbg.exe= LC_ALL=C.UTF-8
unset PYTHONDONTWRITEBYTECODE
exec $wine "\$@"
END
printf '#!/bin/sh\nexec "%s/wine" "%s/env/python.exe" "$@"\n' "$dir" "$dir" >"$dir/python"
chmod +x "$dir/wine" "$dir/python"
"$dir/wine" winecfg -v win10 >/dev/null 2>&1 || unavailable 'Wine does not run on this host'
echo "$stamp" >"$dir/stamp"
