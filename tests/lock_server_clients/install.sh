#!/usr/bin/env bash
# Installs the clients' packages, and builds the programs that use them. Each part is a directory of WORK, and is made
# again when its sources or this script change.
# Usage: bash tests/lock_server_clients/install.sh WORK     with TENURE_CLIENTS=latest, the latest versions instead of the pinned ones
set -euo pipefail
work=$(realpath "$1")
cd "$(dirname "$0")"

bash ../../.ci/need etcd go ip javac mvn node npm php-redis php-symfony-lock php-symfony-semaphore python3-venv \
    redis-cli redis-server ruby-redis

latest() { [ "${TENURE_CLIENTS:-}" = latest ]; }
pip() { "$work/python/venv/bin/pip" "$1" --quiet "${@:2}"; }
npm_install() { npm install --silent --no-audit --no-fund "$@"; }
# Unpacks the source of a Python package, which has its tests. Without a version, it is the installed one.
python_source() { # name [version]
    pip download --no-deps --no-binary "$1" "$1==${2:-$("$work/python/venv/bin/pip" freeze | sed -n "s/^$1==//p")}"
    tar -xzf ./*.tar.gz --strip-components=1
}

# Runs the function `install_NAME` in a new directory, which starts as a copy of the source if that is a directory.
part() { # name [source]
    local name=$1 sum
    shift
    sum=$(find install.sh "$@" -type f -print0 | LC_ALL=C sort -z | xargs -0 cat | sha256sum)
    if ! latest && [ "$(cat "$work/$name/.installed" 2>/dev/null)" = "$sum" ]; then
        return
    fi
    rm -rf "${work:?}/$name"
    mkdir "$work/$name"
    [ ! -d "${1:-}" ] || cp -r "$1/." "$work/$name"
    (
        cd "$work/$name"
        "install_${name//-/_}"
    )
    echo "$sum" >"$work/$name/.installed"
}

install_python() {
    python3 -m venv venv
    if latest; then
        sed -i 's/==.*//' requirements.txt
    fi
    # The others are for the libraries' own tests.
    pip install -r requirements.txt 'pytest==9.*' 'pytest-asyncio==1.*' 'pytest-xdist==3.*' 'process-tests==3.*' \
        'gevent==26.*' 'eventlet==0.41.*'
    # It comes with aioredlock, and would replace the default parser of redis-py.
    pip uninstall --yes hiredis
}

install_node() {
    if latest; then
        # Versions that start with `npm:` stay: they are deliberately not the latest release.
        sed -i -E 's/: "[0-9][^"]*"/: "latest"/' package.json
    fi
    # verrou asks for an older ioredis than the others, which it is given under another name.
    npm_install --legacy-peer-deps
}

install_go() {
    if latest; then
        sed -nE 's/^\t(\S+) v.*/\1@latest/p' go.mod | xargs go get
    fi
    go build -mod=mod -buildvcs=false
}

install_java() {
    if latest; then
        sed -i -E 's/(<[a-z-]+\.version>)[^<]+/\1RELEASE/' pom.xml
    fi
    mvn --batch-mode --quiet --update-snapshots dependency:copy-dependencies -DoutputDirectory=lib >maven.log 2>&1 || {
        cat maven.log >&2
        return 1
    }
    javac -proc:none -cp 'lib/*' Adapters.java
}

install_php() { :; }

install_programs() { npm_install --prefix . ioredis@6 redis@6; }

install_redis_py() { python_source redis; }

install_redlock_py() { python_source redlock-py 1.0.8; }

install_redis_lock() {
    python_source python-redis-lock
    # Its tests start servers of their own, by this name.
    mkdir -p bin
    cat >bin/redis-server <<'END'
#!/usr/bin/env bash
while [ $# -gt 1 ]; do
    case $1 in
    --dir) data=$2 ;;
    --unixsocket) socket=$2 ;;
    esac
    shift 2
done
exec "$TENURE_CLIENTS_APART/tenure" serve --listen 127.0.0.1:0 --data "$data/locks" --unix-socket "$socket"
END
    chmod +x bin/redis-server
}

install_redlock_npm() {
    tar -xzf "$(npm pack --silent redlock@4.2.0)" --strip-components=1
    # They measure and report what the tests cover.
    npm pkg delete devDependencies.istanbul devDependencies.coveralls
    npm_install
}

for language in python node go java php; do
    part "$language" "libraries/$language"
done
part programs programs
part redis-py libraries/python/requirements.txt
part redis-lock libraries/python/requirements.txt
part redlock-py
part redlock-npm
cp -r history "$work/programs"
# The program comes from the manual, and is built when no network is left.
mkdir -p "$work/rslock/src"
cp -p manual/Cargo.toml "$work/rslock"
echo 'fn main() {}' >"$work/rslock/src/main.rs"
cargo build --quiet --manifest-path "$work/rslock/Cargo.toml" --target-dir "$work/rslock"
