# shellcheck shell=bash
# What examples and the rules of rules.toml can use.

export BUILD_NUMBER=7 CI_PIPELINE_ID=7 GITHUB_RUN_NUMBER=7 COMMIT=1a2b3c JOB_NAME=shop/main
export CI_PROJECT_PATH=web/shop CI_COMMIT_REF_NAME=main GITHUB_REPOSITORY=web/shop GITHUB_REF_NAME=main

# The examples must fit the host, whatever its real size.
free() { echo Mem: 16384 1000 15384; }
nproc() { echo 8; }

# once_it_prints TEXT ACTION COMMAND...: runs ACTION once COMMAND prints TEXT, then ends COMMAND.
once_it_prints() {
    local output pid
    mkfifo keyboard
    exec {output}< <(exec "${@:3}" <>keyboard 2>&1)
    pid=$!
    grep -q "$1" <&"$output" && "$2" && kill "$pid" || return
    wait "$pid"
    return 0
}

# Lets somebody hold a lock until the example has ended.
holder() {
    local output
    exec {output}< <(exec distrilock lock --until-signal "$@")
    read -r _ <&"$output"
}

# Exits with the example's status, or with that of a background job that fails.
finish() {
    local status=$? job
    for job in $(jobs -p); do
        wait "$job" || status=$?
    done
    exit "$status"
}
