#!/bin/sh
# Increment a counter under a lock with curl and jq, and print each value written.
# Usage: sh increment.sh COUNT GATEWAY...    for example: 3 http://127.0.0.1:7480

# Returns 2 if a retry cannot help, and 1 for other errors.
call() {
    method=$1 url=$gateway/v1/$2
    shift 2
    reply=$(curl -sS --max-time 45 -w '%{http_code}' -X "$method" "$url" "$@") || return 1
    case $reply in *2??) printf %s "${reply%???}"; return ;; esac
    echo "$url: ${reply%???}" >&2
    case $reply in *40[0134] | *421) return 2 ;; *) return 1 ;; esac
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
    elif [ $? -eq 2 ]; then
        exit 1
    else # try the next gateway; a write whose response was lost may have counted
        shift
        set -- "$@" "$gateway"
        sleep 1
    fi
done
