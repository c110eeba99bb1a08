"""Properties of the claim state table, checked for every pair of state and input."""

from folkmoot.client.session.claim_states import (
    FINAL,
    GRANTED,
    IGNORED,
    TRANSITIONS,
    Effect,
    Input,
    State,
)

ROWS = [
    (before, happened, *result)
    for before, row in TRANSITIONS.items()
    for happened, result in row.items()
]


def test_every_pair_is_either_handled_or_ignored():
    for state in State:
        assert sorted([*TRANSITIONS[state], *IGNORED[state]]) == sorted(Input), state


def test_only_a_grant_or_a_refused_transaction_leads_to_held():
    found = {(before, happened) for before, happened, after, _ in ROWS if after is State.HELD}
    assert found == {
        (State.WAITING, Input.GRANT),
        (State.IN_TRANSACTION, Input.TRANSACTION_REFUSED),
    }


def test_final_states_are_never_left_and_send_nothing():
    for before, _, after, effects in ROWS:
        if before in FINAL:
            assert after is before
            assert not {Effect.RELEASE, Effect.WITHDRAW} & set(effects)


def test_a_grant_is_dropped_only_if_it_is_released_or_the_cluster_ended_it():
    for before, happened, after, effects in ROWS:
        if before in GRANTED and after not in GRANTED:
            if happened in (Input.END, Input.END_SESSION):
                assert Effect.STOP in effects
            elif happened is Input.REQUEST_AGAIN:
                assert after is State.WAITING  # from which giving up withdraws it
            elif happened not in (Input.TRANSACTION_APPLIED, Input.DETACH):
                assert {Effect.RELEASE, Effect.WITHDRAW} & set(effects)


def test_the_end_of_the_session_ends_every_claim():
    assert all(TRANSITIONS[state][Input.END_SESSION][0] in FINAL for state in set(State) - FINAL)
