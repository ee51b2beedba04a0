#!/usr/bin/env bash
# run.sh [LANGUAGE...]: starts the image STELE_IMAGE with Testcontainers in the given languages, or
# in all of them.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
work=${CARGO_TARGET_DIR:-$here/../../target}/testcontainers
languages=("$@")
((${#languages[@]} > 0)) || languages=(java javascript go python rust)
export STELE_IMAGE=${STELE_IMAGE:-stele}
# Testcontainers' reaper needs another image, which may be unavailable. Each program stops its own
# containers instead.
export TESTCONTAINERS_RYUK_DISABLED=true

run_java() {
    mvn --quiet --batch-mode --file "$here/java/pom.xml" dependency:copy-dependencies \
        -DoutputDirectory="$work/java/lib"
    javac -d "$work/java" -cp "$work/java/lib/*" "$here/java/Main.java"
    java -cp "$work/java:$work/java/lib/*" Main
}
# Node looks for packages beside the program.
run_javascript() {
    cp "$here"/javascript/* "$work/javascript"
    (cd "$work/javascript" && npm install --silent --no-audit --no-fund && node main.js)
}
run_go() { (cd "$here/go" && go run .); }
run_python() {
    [[ -x $work/python/bin/python ]] || python3 -m venv "$work/python"
    "$work/python/bin/python" -m pip install --quiet --disable-pip-version-check \
        --requirement "$here/python/requirements.txt"
    "$work/python/bin/python" "$here/python/main.py"
}
run_rust() {
    CARGO_TARGET_DIR=$work/rust cargo run --quiet --locked --example client \
        --manifest-path "$here/rust/Cargo.toml"
}

for language in "${languages[@]}"; do
    mkdir -p "$work/$language"
    "run_$language"
    echo "ok Testcontainers, $language"
done
