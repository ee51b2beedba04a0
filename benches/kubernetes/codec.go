// Decodes responses without copying their values.
//
// The client needs only a value's length and its stamp. So in range and watch responses, each value
// is replaced by those twelve bytes before protobuf sees it. Nothing changes on the wire.

package main

import (
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/encoding"
	standard "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

func init() {
	encoding.RegisterCodecV2(abridgingCodec{encoding.GetCodecV2(standard.Name)})
}

// shape has the numbers of a message's fields that lead to values. A value itself has a nil shape.
type shape map[protowire.Number]shape

var (
	recordShape = shape{5: nil}
	rangeShape  = shape{2: recordShape}
	streamShape = shape{1: rangeShape}
	watchShape  = shape{11: {2: recordShape, 3: recordShape}}
)

type abridgingCodec struct{ encoding.CodecV2 }

func (c abridgingCodec) Unmarshal(data mem.BufferSlice, message any) error {
	var s shape
	switch message.(type) {
	case *pb.RangeResponse:
		s = rangeShape
	case *pb.RangeStreamResponse:
		s = streamShape
	case *pb.WatchResponse:
		s = watchShape
	default:
		return c.CodecV2.Unmarshal(data, message)
	}
	reader := data.Reader()
	defer reader.Close()
	short, err := abridge(make([]byte, 0, 384), reader, 0, s)
	if err != nil {
		return fmt.Errorf("a malformed %T: %w", message, err)
	}
	return proto.Unmarshal(short, message.(proto.Message))
}

// abridge appends the fields of one message, which ends when the reader has `rest` bytes left.
func abridge(out []byte, reader *mem.Reader, rest int, s shape) ([]byte, error) {
	for reader.Remaining() > rest {
		tag, err := binary.ReadUvarint(reader)
		if err != nil {
			return nil, err
		}
		number, err := binary.ReadUvarint(reader)
		if err != nil {
			return nil, err
		}
		out = binary.AppendUvarint(out, tag)
		field, wireType := protowire.DecodeTag(tag)
		inner, leadsToValue := s[field]
		length := int(number)
		switch {
		case wireType == protowire.VarintType:
			out = binary.AppendUvarint(out, number)
		case wireType != protowire.BytesType || length < 0 || length > reader.Remaining()-rest:
			err = fmt.Errorf("field %d has the wire type %d and the length %d", field, wireType, number)
		case !leadsToValue:
			out, err = appendRead(binary.AppendUvarint(out, number), reader, length)
		case inner == nil:
			kept := min(length, stampBytes)
			out = binary.LittleEndian.AppendUint32(append(out, byte(4+kept)), uint32(length))
			if _, err = reader.Discard(length - kept); err == nil {
				out, err = appendRead(out, reader, kept)
			}
		default:
			start := len(out)
			if out, err = abridge(out, reader, reader.Remaining()-length, inner); err == nil {
				var prefix [binary.MaxVarintLen64]byte
				out = slices.Insert(out, start, binary.AppendUvarint(prefix[:0], uint64(len(out)-start))...)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

func appendRead(out []byte, reader *mem.Reader, length int) ([]byte, error) {
	out = append(out, make([]byte, length)...)
	_, err := io.ReadFull(reader, out[len(out)-length:])
	return out, err
}

// readAbridged returns the length and the stamp of the original value, or zeros if it had no stamp.
func readAbridged(value []byte) (int, time.Duration) {
	if len(value) != 4+stampBytes {
		return 0, 0
	}
	return int(binary.LittleEndian.Uint32(value)), time.Duration(binary.LittleEndian.Uint64(value[4:]))
}
