// Runs CoreDNS with its etcd plugin in this process. Keys under a prefix must be served as DNS
// records until they are deleted, also after a server restart. Exits with status 1 on a wrong
// answer.
//
//	STELE_ENDPOINT=127.0.0.1:2379 STELE_RESTART=COMMAND go run .
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"sort"
	"strings"
	"time"

	"github.com/coredns/caddy"
	"github.com/coredns/coredns/core/dnsserver"
	_ "github.com/coredns/coredns/plugin/bind"
	_ "github.com/coredns/coredns/plugin/errors"
	_ "github.com/coredns/coredns/plugin/etcd"
	"github.com/miekg/dns"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// How long to wait for the expected DNS answer. CoreDNS runs without a cache here, so an answer is
// late only while CoreDNS reconnects to a restarted stele.
const patience = time.Minute

func main() {
	endpoint := os.Getenv("STELE_ENDPOINT")
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Context: ctx})
	must(err)
	defer client.Close()
	for key, value := range map[string]string{
		"/skydns/test/web/a":   `{"host":"192.0.2.1","ttl":60}`,
		"/skydns/test/web/b":   `{"host":"192.0.2.2","ttl":60}`,
		"/skydns/test/api/one": `{"host":"a.web.test","port":8080}`,
	} {
		_, err := client.Put(ctx, key, value)
		must(err)
	}

	address := freeAddress()
	serve(address, endpoint)
	expect(address, "web.test.", dns.TypeA, "192.0.2.1 192.0.2.2")
	expect(address, "b.web.test.", dns.TypeA, "192.0.2.2")
	expect(address, "api.test.", dns.TypeSRV, "a.web.test.:8080")
	expect(address, "none.test.", dns.TypeA, "")
	fmt.Println("ok names and services")

	_, err = client.Delete(ctx, "/skydns/test/web/b")
	must(err)
	expect(address, "web.test.", dns.TypeA, "192.0.2.1")
	fmt.Println("ok a deleted name")

	restart := strings.Fields(os.Getenv("STELE_RESTART"))
	said, err := exec.Command(restart[0], restart[1:]...).CombinedOutput()
	check(err == nil, "the restart: %v: %s", err, said)
	expect(address, "web.test.", dns.TypeA, "192.0.2.1")
	fmt.Println("ok after a restart")
	fmt.Println("coredns: 3 of 3 passed")
}

// serve starts CoreDNS for the DNS zone "test".
func serve(address, endpoint string) {
	host, port, err := net.SplitHostPort(address)
	must(err)
	dnsserver.Directives = []string{"bind", "errors", "etcd"}
	caddy.Quiet, dnsserver.Quiet = true, true
	_, err = caddy.Start(caddy.CaddyfileInput{
		Filepath:       "Corefile",
		ServerTypeName: "dns",
		Contents: []byte(fmt.Sprintf(`test.:%s {
			bind %s
			errors
			etcd test {
				path /skydns
				endpoint http://%s
			}
		}`, port, host, endpoint)),
	})
	must(err)
}

// expect repeats a query until it gets the wanted answer: sorted addresses, or targets with ports.
func expect(address, name string, kind uint16, wanted string) {
	question := new(dns.Msg).SetQuestion(name, kind)
	var got string
	var err error
	for began := time.Now(); time.Since(began) < patience; time.Sleep(100 * time.Millisecond) {
		var answer *dns.Msg
		if answer, err = dns.Exchange(question, address); err != nil {
			continue
		}
		isKnown := answer.Rcode == dns.RcodeSuccess || answer.Rcode == dns.RcodeNameError
		if got = records(answer); isKnown && got == wanted {
			return
		}
	}
	check(false, "%s has %q, not %q (%v)", name, got, wanted, err)
}

func records(answer *dns.Msg) string {
	var all []string
	for _, record := range answer.Answer {
		switch record := record.(type) {
		case *dns.A:
			all = append(all, record.A.String())
		case *dns.SRV:
			all = append(all, fmt.Sprintf("%s:%d", record.Target, record.Port))
		}
	}
	sort.Strings(all)
	return strings.Join(all, " ")
}

// freeAddress asks for a TCP port. CoreDNS needs both TCP and UDP, but only TCP ports stay taken
// for a while after other tests have closed their connections.
func freeAddress() string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	defer listener.Close()
	return listener.Addr().String()
}

func must(err error) {
	check(err == nil, "%v", err)
}

// check panics with the message if the condition is false.
func check(holds bool, format string, arguments ...any) {
	if !holds {
		panic("not as etcd does it: " + fmt.Sprintf(format, arguments...))
	}
}
