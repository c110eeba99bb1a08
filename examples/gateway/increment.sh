#!/bin/sh
# Increment a counter under a lock with curl and jq, and print each value written.
# Usage: sh increment.sh COUNT GATEWAY...    for example: 3 http://127.0.0.1:7480

call() {
    method=$1 path=$2
    shift 2
    curl --fail --silent --show-error --max-time 45 -X "$method" "$gateway/v1/$path" "$@"
}

increment() {
    grant=$(call POST 'locks/total-lock/acquire?wait=30&ttl=5') || return
    # The fence rejects the write if the lock has expired in the meantime.
    old=$(call GET counters/total) &&
        new=$(call PUT "counters/total?fence=$(echo "$grant" | jq -r .fence)" \
            -d "$(echo "$old" | jq '.value + 1')") &&
        echo "$new" | jq .value
    status=$?
    call DELETE "grants/$(echo "$grant" | jq -r .id)" # if this fails, the lock expires
    return $status
}

left=${1:?usage: increment.sh COUNT GATEWAY...}
shift
while [ "$left" -gt 0 ]; do
    gateway=$1
    if increment; then
        left=$((left - 1))
    else # try the next gateway; a write whose response was lost may have counted
        shift
        set -- "$@" "$gateway"
        sleep 1
    fi
done
