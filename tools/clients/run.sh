#!/usr/bin/env bash
# Installs pinned clients into build/clients, and runs their tests. See README.md.
#
#   tools/clients/run.sh [hvac] [go] [node] [java] [consul_template] [vault] [migration] [zenml] [gateway] [eso]
set -euo pipefail
cd "$(dirname "$0")"
[ $# -gt 0 ] || set -- hvac go node java consul_template vault migration zenml gateway eso
root=$(cd ../.. && pwd)
out=$root/build/clients
mkdir -p "$out/bin"
export PATH=$root/bin:$out/bin:$PATH PYTHONPATH=$out/python NODE_PATH=$out/node_modules
export CLASSPATH="$out/java:$out/java/*" ZENML_PACKAGES=$out/zenml

../install-deps.sh --require python3 python3-pip openssl
pip_install() { # FILE DIRECTORY
  if ! cmp -s "$1" "$2/$1"; then
    rm -rf "$2"
    python3 -m pip install --quiet --disable-pip-version-check --no-deps --no-compile --target "$2" -r "$1"
    cp "$1" "$2/"
  fi
}
pip_install requirements.txt "$out/python"
tests=()
for client in "$@"; do
  case $client in
    hvac) ;;
    zenml) pip_install requirements-zenml.txt "$ZENML_PACKAGES" ;;
    go | gateway)
      for of in vault openbao; do "${GO:-go}" -C go build -o "$out/bin/$of-client" main.go gateway.go "$of.go"; done ;;
    eso) "${GO:-go}" -C eso build -o "$out/bin/eso" . ;;
    node)
      ../install-deps.sh --require npm
      cp package.json package-lock.json "$out/"
      (cd "$out" && npm ci --silent --ignore-scripts --no-audit) ;;
    java)
      command -v mvn >/dev/null || ../install-deps.sh --require default-jdk-headless maven
      if ! cmp -s java/pom.xml "$out/java/pom.xml"; then
        rm -rf "$out/java"
        mvn -B -q -f java org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory="$out/java"
        cp java/pom.xml "$out/java/"
      fi
      javac -d "$out/java" java/*.java ;;
    consul_template) GOBIN=$out/bin "${GO:-go}" install github.com/hashicorp/consul-template@v0.41.1 ;;
    vault | migration)
      [[ $(vault version 2>/dev/null) == "Vault v2.0.1"* ]] || PATH=$(../conda.sh vault=2.0.1):$PATH ;;
    *) echo "no test for $client: see tools/clients/README.md" >&2 && exit 2 ;;
  esac
  tests+=("test_$client")
done
exec python3 -m unittest -v "${tests[@]}"
