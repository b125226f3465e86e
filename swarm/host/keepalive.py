"""Keepalive options that let both ends of a gRPC connection detect a dead peer.

The keepalive timeout is enforced by the kernel and detects a power loss or cut cable. The ping
timeout (one minute by default) detects a hung process or proxy whose kernel still accepts data.
Ping replies queue behind other data, so a shorter ping timeout would abort image transfers on slow
links (around 4 Mbit/s).
"""

CHANNEL_KEEPALIVE = (
    ("grpc.keepalive_time_ms", 5_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 20_000),
    ("grpc.keepalive_permit_without_calls", 1),
    # By default, gRPC pings an idle connection only once a minute.
    ("grpc.http2.max_pings_without_data", 0),
)
SERVER_KEEPALIVE = (
    *CHANNEL_KEEPALIVE,
    ("grpc.http2.min_ping_interval_without_data_ms", 1_000),
    ("grpc.http2.max_ping_strikes", 0),
)
# A peer can send 4 MiB on a stream that isn't being read, which allows about 40 MiB/s at a round
# trip of 50 ms. By default, gRPC widens the window until it holds whole messages, and until a slow
# receiver can't get through the data in front of a ping in time.
FIXED_WINDOW = (("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 4 << 20))
