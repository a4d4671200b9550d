# shellcheck shell=bash
# Python environments that are kept between runs.

# Puts an environment with the packages of the file REQUIREMENTS first on the PATH. It is created again when that file
# or Python has changed. Callers install nothing into it.
use_python_environment() {
    local requirements=$1 key environment
    key=$({ python3 -c 'import sys; print(sys.base_prefix, sys.version)' && cat "$requirements"; } | sha256sum)
    environment=${XDG_CACHE_HOME:-$HOME/.cache}/conuredb/python/${key:0:16}
    mkdir -p "$(dirname "$environment")"
    (
        flock 8
        [[ ! -e $environment/complete ]] || exit 0
        python3 -m venv --clear "$environment" &&
            "$environment/bin/pip" install --quiet --disable-pip-version-check --requirement "$requirements" &&
            touch "$environment/complete"
    ) 8>"$environment.lock"
    export PATH=$environment/bin:$PATH MYPY_CACHE_DIR=$environment/mypy-cache
}
