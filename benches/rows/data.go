// Sets of keys whose values follow from their number and version, so that any answer can be checked.
// Every target and every run gets the same keys and values.

package main

import (
	"bytes"
	"fmt"
	"math/rand"
	"strconv"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A shape has the options that vary the rows' data, so that nobody can tune a server to the table.
type shape struct {
	scale            int
	keyBytes         int
	valueFactor      float64
	isIncompressible bool
	// The operations in each transaction that prepares data.
	txnOps int
}

var defaultShape = shape{scale: 1, keyBytes: minKeyBytes, valueFactor: 1, txnOps: 20}

const (
	// A key is its set's prefix of 32 bytes, its number, and a suffix if keys are longer than this.
	minKeyBytes  = 32 + numberDigits
	numberDigits = 8
	// A put must stay below etcd's default limit of 1.5 MiB.
	maxValueBytes = 1024 * KB
	// Values are slices of a source that exceeds every server's compression window.
	sourceBytes = 32 << 20
)

// LZ4 shrinks this source by about a third, as it does JSON with many ids.
var textSource = sync.OnceValue(func() []byte {
	random := rand.New(rand.NewSource(1))
	fields := []string{"metadata.name", "resourceVersion", "containerStatus", "lastTransitionTime"}
	var text []byte
	for len(text) < sourceBytes {
		field := fields[random.Intn(len(fields))]
		text = fmt.Appendf(text, `"%s":"%x",`, field, random.Uint64())
	}
	return text
})

var randomSource = sync.OnceValue(func() []byte {
	source := make([]byte, sourceBytes)
	rand.New(rand.NewSource(1)).Read(source)
	return source
})

// Neighbouring keys get different suffixes, so prefix compression does not remove them.
var suffixSource = sync.OnceValue(func() string {
	return fmt.Sprintf("%x", randomSource()[:sourceBytes/32])
})

func (s shape) scaled(count int) int {
	return count * s.scale
}

// data names a set of keys, but does not write them. The sets of a cluster need different numbers.
func (s shape) data(set, keys, valueBytes int) data {
	scaledBytes := int(float64(valueBytes) * s.valueFactor)
	return data{
		prefix:           fmt.Sprintf("/registry/example.com/set-%05d/", set),
		keys:             keys,
		suffixBytes:      s.keyBytes - minKeyBytes,
		valueBytes:       min(max(scaledBytes, 1), maxValueBytes),
		isIncompressible: s.isIncompressible,
	}
}

// A data set's keys are numbered from 0, and sort by their number.
type data struct {
	prefix                  string
	keys                    int
	suffixBytes, valueBytes int
	isIncompressible        bool
}

func (d data) key(i int) string {
	source := suffixSource()
	start := i * 1_000_003 % (len(source) - d.suffixBytes)
	return fmt.Sprintf("%s%0*d%s", d.prefix, numberDigits, i, source[start:start+d.suffixBytes])
}

// number is the inverse of key.
func (d data) number(key []byte) int {
	digits := key[len(d.prefix):][:numberDigits]
	return must(strconv.Atoi(string(digits)))
}

func (d data) value(i int, version int64) []byte {
	source := textSource()
	if d.isIncompressible {
		source = randomSource()
	}
	start := (i*1_000_003 + int(version)*7_000_003) % (len(source) - d.valueBytes)
	return source[start : start+d.valueBytes]
}

// pick returns the number of the key for operation i.
func (d data) pick(i int) int {
	return spread(i, d.keys)
}

// spread visits the numbers below count in a scattered order, and repeats none before it has
// visited all. That holds because the factor is a prime that divides no count of the table.
func spread(i, count int) int {
	return i * 7919 % count
}

func (d data) put(i int, version int64, options ...clientv3.OpOption) clientv3.Op {
	return clientv3.OpPut(d.key(i), string(d.value(i, version)), options...)
}

// verify checks that kvs are that many keys from first on, in order, each with its value.
func (d data) verify(kvs []*mvccpb.KeyValue, first, count int) {
	expect("keys", len(kvs), count)
	for i, kv := range kvs {
		expect("key", string(kv.Key), d.key(first+i))
		d.verifyValue(kv, first+i, kv.Version)
	}
}

func (d data) verifyValue(kv *mvccpb.KeyValue, i int, version int64) {
	if !bytes.Equal(kv.Value, d.value(i, version)) {
		fail("%s does not have the value of its version %d", kv.Key, version)
	}
}
