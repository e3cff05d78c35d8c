# `tenure run` with its defaults. `outages.py` describes what this does.
export TENURE_SERVER=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403

take_turns() {
    while sleep 0.05; do
        ../tenure run "${TAG}turns-run" --quiet -- sh -c 'flock --nonblock "inside$TAG" sleep 0.1 && echo run || echo twice run'
    done
}

take_turns &
take_turns &
for number in 0 1 2 3 4; do
    ../tenure run "${TAG}held-run-$number" -- sleep 900 &
    sleep 3
done
wait
