// Package support has the code that the examples share: connecting, retries, assertions and
// the result table.
package support

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// The timeout of an example, long enough for a busy machine.
const programTimeout = 5 * time.Minute

// Run connects to --endpoints and calls the example with a key prefix of its own. Keys with that
// prefix are deleted before and after the call.
func Run(name string, example func(ctx context.Context, client *clientv3.Client, prefix string)) {
	given := cmp.Or(os.Getenv("ETCD_ENDPOINTS"), os.Getenv("STELE_ENDPOINT"), "127.0.0.1:2379")
	endpoints := flag.String("endpoints", given, "where the server listens, several with commas")
	flag.Parse()
	ctx, cancel := context.WithTimeout(context.Background(), programTimeout)
	defer cancel()
	client := Connect(ctx, strings.Split(*endpoints, ","))
	defer client.Close()
	prefix := "/examples/" + name + "/"
	clear := func() { Do(ctx, client, clientv3.OpDelete(prefix, clientv3.WithPrefix())) }
	clear()
	example(ctx, client, prefix)
	clear()
	fmt.Println("example", name+": passed")
}

// Connect opens one more connection.
func Connect(ctx context.Context, endpoints []string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		DialTimeout: time.Minute,
		Context:     ctx,
		Logger:      zap.NewNop(), // the default logger would print every disconnect
	})
	Must(err)
	return client
}

// Must ends the program if err is not nil.
func Must(err error) {
	Check(err == nil, "%v", err)
}

// Check ends the program if the condition is false.
func Check(holds bool, format string, arguments ...any) {
	if !holds {
		panic("does not hold: " + fmt.Sprintf(format, arguments...))
	}
}

// Table prints a header and rows in aligned columns.
func Table(head []string, rows [][]any) {
	writer := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(writer, strings.Join(head, "\t")+"\t")
	for _, row := range rows {
		for _, cell := range row {
			fmt.Fprintf(writer, "%v\t", cell)
		}
		fmt.Fprintln(writer)
	}
	Must(writer.Flush())
}
