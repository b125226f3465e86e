#!/bin/sh
set -eu
name=$(hostname)
url=http://$name:2380
state=new
export ETCDCTL_ENDPOINTS=etcd-1:2379,etcd-2:2379,etcd-3:2379

# A member that has lost its volume has forgotten its votes, so it must join under a new ID.
# `get` succeeds only if the other two members have a quorum.
if [ ! -d /data/etcd/member/wal ] && etcdctl get quorum; then
    state=existing
    members=$(etcdctl member list)
    old_id=$(echo "$members" | grep ", started, $name," | cut -d, -f1)
    [ -z "$old_id" ] || etcdctl member remove "$old_id"
    echo "$members" | grep -q ", unstarted, , $url," || etcdctl member add "$name" --peer-urls "$url"
fi

exec etcd --name "$name" --data-dir /data/etcd --pre-vote --auto-compaction-retention 1h \
    --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls "$url" \
    --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls "http://$name:2379" \
    --initial-cluster etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380 \
    --initial-cluster-state "$state"
