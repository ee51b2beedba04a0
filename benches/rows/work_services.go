// The server's Lock and Election services.
//
// Their generated code is in the module of etcd's server, which has many more
// dependencies. So this file encodes their few fields itself.

package main

import (
	"context"

	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

func lockService(c *cluster, _ int) operation {
	return c.contendThrough("/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock")
}

func electionService(c *cluster, _ int) operation {
	return c.contendThrough("/v3electionpb.Election/Campaign", "/v3electionpb.Election/Resign")
}

// contendThrough suits both services. The first request has a name and a lease. Its response has what
// the caller now holds in field 2, and the second request returns that in field 1.
func (c *cluster) contendThrough(acquireMethod, releaseMethod string) operation {
	return c.contend(func(session *concurrency.Session) release {
		request := bytesField(1, []byte(acquireMethod))
		request = protowire.AppendTag(request, 2, protowire.VarintType)
		request = protowire.AppendVarint(request, uint64(session.Lease()))
		held := findField(must(c.invoke(c.ctx, acquireMethod, request)), 2)

		return func(ctx context.Context) error {
			_, err := c.invoke(ctx, releaseMethod, bytesField(1, held))
			return err
		}
	})
}

// invoke passes encoded messages as the unknown fields of empty ones.
func (c *cluster) invoke(ctx context.Context, method string, encoded []byte) ([]byte, error) {
	var request, response emptypb.Empty
	request.ProtoReflect().SetUnknown(encoded)
	err := c.client.ActiveConnection().Invoke(ctx, method, &request, &response)
	return response.ProtoReflect().GetUnknown(), err
}

func bytesField(number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), value)
}

// findField returns the content of a field of bytes, or of an inner message.
func findField(message []byte, wanted protowire.Number) []byte {
	for {
		number, _, length := protowire.ConsumeField(message)
		if length < 0 {
			fail("the response has no field %d: %w", wanted, protowire.ParseError(length))
		}
		if number == wanted {
			value, _ := protowire.ConsumeBytes(message[protowire.SizeTag(number):])
			return value
		}
		message = message[length:]
	}
}
