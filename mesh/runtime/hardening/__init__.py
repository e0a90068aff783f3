"""Patches for the places where py-libp2p trusts its peers too much. Each module fixes one area.

| module | what an attacker could do without it |
|---|---|
| `yamux` | deadlock a connection by saturating both directions; exhaust memory with unread streams |
| `tcp` | exhaust inbound slots or file descriptors; hold dead connections open; evade limits by using IPv6 |
| `guard` | crash the process with one malformed stream; open unlimited streams |
| `pubsub` | stop gossip with one malformed message; make this node dial arbitrary addresses |
| `peerstore` | make this node dial arbitrary addresses whenever a connection breaks |

`locks` and `short_path` are only performance optimizations.

The patched names are private to py-libp2p, so its version is pinned, and this package's tests exercise each weakness.
`PATCHED` lists every name that the runtime overrides or assigns, and every private name that it uses. Importing this
package checks that they all exist, before any patch is applied.
"""

from mesh.runtime.patched import require_names

PATCHED = {
    "libp2p.host.basic_host:BasicHost": "_schedule_identify",
    "libp2p.io.trio:TrioTCPStream": "read write close read_lock write_lock _cached_remote_address",
    "libp2p.network.stream.net_stream:NetStream": "__init__ _state_lock",
    "libp2p.network.swarm:Swarm": "_dial_addr_single_attempt",
    "libp2p.peer.peerstore:PeerStore": "addrs",
    "libp2p.pubsub.gossipsub": "env_to_send_in_RPC maybe_consume_signed_record",
    "libp2p.pubsub.gossipsub:GossipSub": """
        heartbeat gossip_heartbeat heartbeat_interval send_rpc handle_prune flush_pending_messages scorer
        send_recent_messages _do_px _emit_control_msgs _get_adaptive_gossip_peers_count _pending_messages
    """,
    "libp2p.pubsub.pubsub": "RpcQueue SUBSCRIPTION_CHANNEL_SIZE",
    "libp2p.pubsub.pubsub:Pubsub": """
        counter stream_handler continuously_read_stream push_msg
        _forget_all_subscriptions _handle_dead_peer _is_subscribed_to_msg _peer_is_connected
    """,
    "libp2p.security.secure_session:SecureSession": "conn _fill",
    "libp2p.stream_muxer.yamux.yamux": "MAX_MESSAGE_SIZE MAX_WINDOW_SIZE RTT_MEASURE_INTERVAL read_exactly",
    "libp2p.stream_muxer.yamux.yamux:Yamux": """
        __init__ close handle_incoming streams_lock
        _nursery _read_data_body _stale_stream_sweeper _sweep_stale_streams _write_frame _write_lock
    """,
    "libp2p.stream_muxer.yamux.yamux:YamuxStream": """
        write recv_window send_window _auto_tune_and_send_window_update target_recv_window
    """,
    "libp2p.transport.tcp.tcp": "_set_reuse_flags",
    "libp2p.transport.tcp.tcp:TCP": "create_listener _dial_resolved",
}

require_names("libp2p", PATCHED)
