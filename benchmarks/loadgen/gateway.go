// Operations on the JSON gateway. They use HTTP/1.1 with one connection for each caller, as Patroni and APISIX do.

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// gateway sends JSON requests to one endpoint.
type gateway struct {
	url    string
	client *http.Client
	token  string
}

func newGateway(s settings, first *clientv3.Client) gateway {
	g := gateway{url: s.endpoint + "/v3/"}
	if !strings.Contains(g.url, "://") {
		g.url = "http://" + g.url
	}
	g.client = &http.Client{Transport: &http.Transport{TLSClientConfig: s.tlsConfig(), MaxIdleConnsPerHost: s.callers}}
	if name, password, found := strings.Cut(s.user, ":"); found {
		login, err := first.Authenticate(context.Background(), name, password)
		stopOn(err)
		g.token = login.Token
	}
	return g
}

// connect fills the pool, so that the first calls do not include handshakes. An unread body keeps its connection busy.
func (g gateway) connect(count int) {
	for range count {
		response, err := g.open(context.Background(), "kv/range", `{"key":`+encoded("/bench/none")+`}`)
		stopOn(err)
		defer response.Close()
		defer io.Copy(io.Discard, response)
	}
}

// open returns the body of a successful response.
func (g gateway) open(ctx context.Context, path, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, g.url+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if g.token != "" {
		request.Header.Set("Authorization", g.token)
	}
	response, err := g.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s: %s", response.Status, text)
	}
	return response.Body, nil
}

// post makes one call, whose response must have at least bytesMin bytes.
func (g gateway) post(ctx context.Context, path, body string, bytesMin int) error {
	response, err := g.open(ctx, path, body)
	if err != nil {
		return err
	}
	defer response.Close()
	size, err := io.Copy(io.Discard, response)
	if err == nil && size < int64(bytesMin) {
		return fmt.Errorf("a response of only %d bytes", size)
	}
	return err
}

func encoded(text string) string {
	return `"` + base64.StdEncoding.EncodeToString([]byte(text)) + `"`
}

func encodedPrefix(prefix string) string {
	return fmt.Sprintf(`{"key":%s,"range_end":%s}`, encoded(prefix), encoded(clientv3.GetPrefixRangeEnd(prefix)))
}

// gatewayOperation returns the operation that -op names, or nil if it is none of this file.
func gatewayOperation(s settings, first *clientv3.Client) operation {
	name, found := strings.CutPrefix(s.operation, "gateway-")
	if !found {
		return nil
	}
	g, drawn, value := newGateway(s, first), s.randomKey(), encoded(strings.Repeat("v", s.valueBytes))
	if name != "list" { // a flood's connections are part of its load
		g.connect(s.callers)
	}
	get := func(n int) string { return `{"key":` + encoded(drawn(n)) + `}` }
	put := func(n int) string { return `{"key":` + encoded(drawn(n)) + `,"value":` + value + `}` }
	switch name {
	case "get":
		return func(ctx context.Context, _ *clientv3.Client, n int) error {
			return g.post(ctx, "kv/range", get(n), s.valueBytes)
		}
	case "put":
		return func(ctx context.Context, _ *clientv3.Client, n int) error {
			return g.post(ctx, "kv/put", put(n), 0)
		}
	case "txn":
		const form = `{"compare":[{"key":%s,"target":"CREATE","result":"GREATER","create_revision":"0"}],` +
			`"success":[{"request_put":%s}],"failure":[{"request_range":%s}]}`
		return func(ctx context.Context, _ *clientv3.Client, n int) error {
			return g.post(ctx, "kv/txn", fmt.Sprintf(form, encoded(drawn(n)), put(n), get(n)), 0)
		}
	case "list":
		return func(context.Context, *clientv3.Client, int) error {
			ctx, cancel := context.WithTimeout(context.Background(), fanoutTimeout) // in a flood, a list waits long
			defer cancel()
			return g.post(ctx, "kv/range", encodedPrefix(s.prefix), s.keys*s.valueBytes)
		}
	case "relist":
		return func(ctx context.Context, _ *clientv3.Client, n int) error {
			if err := g.post(ctx, "kv/put", put(n), 0); err != nil {
				return err
			}
			return g.post(ctx, "kv/range", encodedPrefix(s.prefix), s.keys*s.valueBytes)
		}
	case "keepalive":
		leases := grantLeases(first)
		return func(ctx context.Context, _ *clientv3.Client, n int) error {
			return g.post(ctx, "lease/keepalive", fmt.Sprintf(`{"ID":"%d"}`, leases[n%len(leases)]), 0)
		}
	}
	return nil
}

// gatewayFanOut is like fanOut, but each watcher has its own connection to the gateway. The puts use gRPC.
func gatewayFanOut(s settings, clients []*clientv3.Client) outcome {
	ctx, cancel := context.WithTimeout(context.Background(), fanoutTimeout)
	defer cancel()
	g := newGateway(s, clients[0])
	latencies := make([][]time.Duration, s.watchers)
	var finished sync.WaitGroup
	for i := range s.watchers {
		response, err := g.open(ctx, "watch", `{"create_request":`+encodedPrefix(s.prefix)+`}`)
		stopOn(err)
		lines := bufio.NewScanner(response)
		lines.Buffer(nil, 1<<30)
		lines.Scan() // the watch is created
		finished.Go(func() {
			defer response.Close()
			for len(latencies[i]) < s.count && lines.Scan() {
				now := time.Since(epoch)
				// Parsing the JSON would take more CPU time than the server needs for it.
				for _, rest := range bytes.Split(lines.Bytes(), []byte(`"value":"`))[1:] {
					due, err := base64.StdEncoding.AppendDecode(nil, rest[:12])
					stopOn(err)
					latencies[i] = append(latencies[i], now-time.Duration(binary.BigEndian.Uint64(due)))
				}
			}
		})
	}
	return measureFanOut(ctx, s, clients, &finished, latencies)
}
