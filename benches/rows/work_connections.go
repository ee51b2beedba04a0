// Plain HTTP, new connections, and users.

package main

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The user who may read the group's data. Its role has the same name.
const reader, password = "user", "password"

// gateway lists the first keys through the JSON gateway.
func gateway(d data, keys int) work {
	return func(c *cluster, _ int) operation {
		fields := map[string][]byte{"key": []byte(d.key(0)), "range_end": []byte(d.key(keys))}
		request := must(json.Marshal(fields))
		return func(int) {
			body := c.fetch(http.MethodPost, "/v3/kv/range", request)
			var response struct{ Kvs []struct{ Key, Value []byte } }
			check(json.Unmarshal(body, &response))
			var kvs []*mvccpb.KeyValue
			for _, kv := range response.Kvs {
				kvs = append(kvs, &mvccpb.KeyValue{Key: kv.Key, Value: kv.Value, Version: 1})
			}
			d.verify(kvs, 0, keys)
		}
	}
}

func page(path, content string) work {
	return unprepared(func(c *cluster, _ int) {
		body := c.fetch(http.MethodGet, path, nil)
		if !bytes.Contains(body, []byte(content)) {
			fail("%s does not contain %q", path, content)
		}
	})
}

// fetch returns the body of the first member's response. The requests share one connection.
func (c *cluster) fetch(method, path string, jsonBody []byte) []byte {
	request := must(http.NewRequestWithContext(c.ctx, method, c.firstURL()+path, bytes.NewReader(jsonBody)))
	if jsonBody != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	response := must(http.DefaultClient.Do(request))
	defer response.Body.Close()
	expect("status", response.StatusCode, http.StatusOK)
	return must(io.ReadAll(response.Body))
}

// connections makes one get on each connection, as etcdctl does.
func connections(d data) work {
	return unprepared(func(c *cluster, _ int) {
		client := c.connect(clientv3.Config{Endpoints: []string{c.firstURL()}})
		defer client.Close()
		response := must(client.Get(c.ctx, d.key(0)))
		d.verify(response.Kvs, 0, 1)
	})
}

// withAuth is the setup of a cluster with users.
func withAuth(readable data) func(*cluster) {
	return func(c *cluster) {
		c.write(readable, 1)
		for _, name := range []string{"root", reader} {
			must(c.client.UserAdd(c.ctx, name, password))
			must(c.client.RoleAdd(c.ctx, name))
			must(c.client.UserGrantRole(c.ctx, name, name))
		}
		end := clientv3.GetPrefixRangeEnd(readable.prefix)
		permission := clientv3.PermissionType(clientv3.PermRead)
		must(c.client.RoleGrantPermission(c.ctx, reader, readable.prefix, end, permission))
		must(c.client.AuthEnable(c.ctx))
	}
}

func authenticate(c *cluster, _ int) operation {
	return func(int) {
		response := must(c.client.Authenticate(c.ctx, reader, password))
		expect("has a token", response.Token != "", true)
	}
}

// asUser replaces the cluster's client, so the group's later rows also run as that user.
func asUser(w work) work {
	return func(c *cluster, ops int) operation {
		c.replaceClient(clientv3.Config{Endpoints: c.ClientURLs(), Username: reader, Password: password})
		return w(c, ops)
	}
}
