// The commands of etcdctl, and the same commands of stele.

package main

import (
	"bytes"
	"encoding/json"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// getAsJSON prints all keys.
func getAsJSON(d data) work {
	return unprepared(func(c *cluster, _ int) {
		var response struct{ Kvs []*mvccpb.KeyValue }
		c.runCommand([]string{"get", d.prefix}, func(output *json.Decoder) {
			check(output.Decode(&response))
		})
		d.verify(response.Kvs, 0, d.keys)
	})
}

// watchAsJSON prints a whole history.
func watchAsJSON(h *history) work {
	return unprepared(func(c *cluster, _ int) {
		from := fmt.Sprint("--rev=", h.revisions[0]+1)
		events := 0
		c.runCommand([]string{"watch", h.prefix, from}, func(output *json.Decoder) {
			for events < h.keys*h.versions {
				var response struct {
					Events []struct{ Kv *mvccpb.KeyValue }
				}
				check(output.Decode(&response))
				for _, event := range response.Events {
					h.verifyValue(event.Kv, h.number(event.Kv.Key), event.Kv.Version)
				}
				events += len(response.Events)
			}
		})
		expect("events", events, h.keys*h.versions)
	})
}

// runCommand runs a command for a prefix, and kills it once read has its output. A watch would never end.
func (c *cluster) runCommand(arguments []string, read func(output *json.Decoder)) {
	command := c.Target.Tool(c.ctx, "etcdctl", arguments...)
	command.Args = append(command.Args, "--prefix", "--write-out=json", "--command-timeout=5m", "--endpoints="+c.firstURL())
	var messages bytes.Buffer
	command.Stderr = &messages
	output := must(command.StdoutPipe())
	check(command.Start())

	err := try(func() { read(json.NewDecoder(output)) })
	check(command.Process.Kill())
	// The exit status is usually that of the kill, so only the output tells whether the command has worked.
	status := command.Wait()
	if err != nil {
		fail("%s (%v): %w\n%s", command, status, err, messages.String())
	}
	c.Ended.AddEnded(command.ProcessState)
}
