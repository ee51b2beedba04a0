#!/usr/bin/env escript
%% Tests eetcd, the Erlang client that RabbitMQ and EMQX use.
%%
%% eetcd has no gRPC library below it. It decodes one message for each DATA frame, and compares
%% trailers and error texts byte for byte. So most checks make several responses ready at once.
%%
%% The arguments are a follower's address, and the process ids of the two other members.
-mode(compile).

%% The name of eetcd's connection.
-define(CONNECTION, member).
%% Long enough for a busy machine, but it still catches a hang.
-define(PATIENCE_MS, 30000).
%% eetcd renews such a lease every three seconds, so two renewals wait during the pause.
-define(TTL_SECONDS, 10).
-define(PAUSE_MS, 6500).

main([Address, OtherMembers]) ->
    {ok, _} = application:ensure_all_started(eetcd),
    {ok, _} = eetcd:open(?CONNECTION, [Address], [{connect_timeout, ?PATIENCE_MS}]),
    Results = [
        check("200 events from 20 concurrent writers", fun concurrent_writers/0),
        check("two watchers on one stream", fun two_watchers/0),
        check("a watch from a past revision", fun past_revision/0),
        check("the winner of an election learns it", fun election/0),
        check("the error of an election without a leader", fun no_leader/0),
        check("leases outlive a pause of the majority", fun() -> leases(OtherMembers) end)
    ],
    case lists:member(failed, Results) of
        true -> halt(1);
        false -> halt(0)
    end.

%% Each check has its own process, so that it gets no messages from the streams of another.
check(Name, Test) ->
    {Process, Monitor} = spawn_monitor(Test),
    receive
        {'DOWN', Monitor, process, Process, normal} ->
            io:format("ok ~s~n", [Name]),
            passed;
        {'DOWN', Monitor, process, Process, Reason} ->
            io:format(standard_error, "FAILED: ~s: ~P~n", [Name, Reason, 30]),
            failed
    end.

concurrent_writers() ->
    Key = <<"concurrent">>,
    {ok, Stream, Id} = eetcd_watch:watch(?CONNECTION, #{key => Key}, ?PATIENCE_MS),
    [spawn_link(fun() -> put_times(Key, 10) end) || _ <- lists:seq(1, 20)],
    Events = receive_events(Stream, 200),
    expect(lists:seq(1, 200), versions(Id, Events)).

two_watchers() ->
    Key = <<"shared">>,
    {ok, Opened, First} = eetcd_watch:watch(?CONNECTION, #{key => Key}, ?PATIENCE_MS),
    {ok, Stream, Second} = eetcd_watch:watch(?CONNECTION, #{key => Key}, Opened, ?PATIENCE_MS),
    put_times(Key, 10),
    Events = receive_events(Stream, 20),
    expect(lists:seq(1, 10), versions(First, Events)),
    expect(lists:seq(1, 10), versions(Second, Events)).

%% The past events are ready at almost the same time as the confirmation, so this takes many tries.
past_revision() ->
    Key = <<"past">>,
    put_times(Key, 3),
    Request = #{key => Key, start_revision => 1},
    Try = fun(_) ->
        {ok, Stream, Id} = eetcd_watch:watch(?CONNECTION, Request, ?PATIENCE_MS),
        expect([1, 2, 3], versions(Id, receive_events(Stream, 3)))
    end,
    lists:foreach(Try, lists:seq(1, 20)).

election() ->
    Name = <<"election">>,
    {ok, #{leader := First}} = eetcd_election:campaign(patient(), Name, grant(600), <<"first">>),
    Lease = grant(600),
    {ok, Campaign} = eetcd_election:campaign_request(?CONNECTION, Name, Lease, <<"second">>),
    {ok, _} = eetcd_election:resign(patient(), First),
    receive
        Message ->
            {ok, #{campaign := #{lease := Lease}}} = eetcd_election:campaign_response(Campaign, Message)
    after ?PATIENCE_MS -> exit(the_campaign_got_no_response)
    end.

no_leader() ->
    {error, {grpc_error, Status}} = eetcd_election:leader(patient(), <<"vacant">>),
    expect(<<"election: no leader">>, maps:get('grpc-message', Status)).

%% The follower answers the waiting renewals together when the majority continues.
leases(OtherMembers) ->
    Leases = [grant(?TTL_SECONDS) || _ <- lists:seq(1, 20)],
    lists:foreach(fun keep_alive/1, Leases),

    expect("", os:cmd("kill -STOP " ++ OtherMembers)),
    timer:sleep(?PAUSE_MS),
    expect("", os:cmd("kill -CONT " ++ OtherMembers)),

    %% Wait until the leases would have expired without renewals.
    receive
        Message -> exit({a_keep_alive_has_ended, Message})
    after (?TTL_SECONDS + 1) * 1000 - ?PAUSE_MS -> ok
    end,
    [{ok, _} = eetcd_lease:time_to_live(patient(), Lease, false) || Lease <- Leases].

keep_alive(Lease) ->
    {ok, Process} = eetcd_lease:keep_alive(?CONNECTION, Lease),
    monitor(process, Process).

grant(Seconds) ->
    {ok, #{'ID' := Lease}} = eetcd_lease:grant(patient(), Seconds),
    Lease.

put_times(Key, Count) ->
    [{ok, _} = eetcd_kv:put(patient(), Key, <<"value">>) || _ <- lists:seq(1, Count)].

%% Returns the next events of a stream, each as its watcher's id and its key's version.
receive_events(_Stream, Missing) when Missing =< 0 ->
    [];
receive_events(#{stream_ref := Reference} = Stream, Missing) ->
    receive
        {gun_data, _, Reference, _, _} = Message ->
            case eetcd_watch:watch_stream(Stream, Message) of
                {ok, Next, #{watch_id := Id, events := Events}} ->
                    Received = [{Id, Version} || #{kv := #{version := Version}} <- Events],
                    Received ++ receive_events(Next, Missing - length(Received));
                {more, Next} ->
                    receive_events(Next, Missing)
            end
    after ?PATIENCE_MS -> exit({missing_events, Missing})
    end.

versions(Id, Events) ->
    proplists:get_all_values(Id, Events).

patient() ->
    eetcd:with_timeout(eetcd:new(?CONNECTION), ?PATIENCE_MS).

expect(Expected, Expected) -> ok;
expect(Expected, Found) -> exit({expected, Expected, found, Found}).
