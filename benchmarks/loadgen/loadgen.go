// Command loadgen generates load on an etcd endpoint with etcd's Go client and prints the result as one line of JSON.
//
// The benchmarks use it for etcd and for etcdpy, so that both are measured with the same client. `benchmarks/tools.py` builds
// it when needed.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/connectivity"
)

const (
	callTimeout   = 60 * time.Second
	fanoutTimeout = 180 * time.Second
	leaseSeconds  = 3600
	leaseCount    = 100
	pageKeys      = 100
)

// epoch is the origin of the times in the values of a fan-out. Watchers in other processes read them too.
var epoch = time.Unix(0, 0)

type settings struct {
	endpoint      string
	operation     string
	connections   int
	callers       int
	count         int
	keys          int
	namespaces    int
	past          int
	valueBytes    int
	watchers      int
	writes        string
	writeTo       string
	resume        string
	previous      bool
	prefix        string
	stride        int
	offset        int
	skip          int
	rate          float64
	seconds       float64
	servers       string
	workers       string
	samples       string
	batch         int
	lease         int64
	ttl           int64
	probes        string
	renewers      int
	user          string
	cert, certKey string
}

// outcome is the result of a run. Times are in milliseconds.
type outcome struct {
	Operation string         `json:"operation"`
	Count     int            `json:"count"`
	Calls     int            `json:"calls"`
	Failed    int64          `json:"failed"`
	FirstFail string         `json:"first_failure,omitempty"`
	Seconds   float64        `json:"seconds"`
	Began     int64          `json:"began_ns"` // since 1970
	Rate      float64        `json:"rate"`
	P50       float64        `json:"p50_ms"`
	P99       float64        `json:"p99_ms"`
	P999      float64        `json:"p999_ms"`
	Max       float64        `json:"max_ms"`
	ClientCPU float64        `json:"client_cpu_s"`       // from the first call to the last response
	ServerCPU float64        `json:"server_cpu_start_s"` // what the servers had used before the first call
	MainCPU   float64        `json:"main_cpu_start_s"`   // like ServerCPU, for their main threads
	Replay    *replayOutcome `json:"replay,omitempty"`

	ServerUsed float64 `json:"server_cpu_s,omitempty"` // for -op watch-resume

	WorkerCPU map[int]float64 `json:"workers_cpu_start_s"` // like ServerCPU, for each kernel worker that still runs

	Kinds map[string]outcome `json:"kinds,omitempty"` // for -op mixed and watch-grid
}

// operation makes call number n with a client.
type operation func(ctx context.Context, client *clientv3.Client, n int) error

func main() {
	s := settings{}
	flag.StringVar(&s.endpoint, "endpoint", "127.0.0.1:2379", "host:port of the server, or https://host:port, whose certificate is not verified")
	flag.StringVar(&s.operation, "op", "put", "put, noise, get, sget, txn, gets, list, relist, relist-keys, past-page, keepalive, fill, mixed, watch, watch-grid or watch-resume; in JSON: gateway- and get, put, txn, list, relist, keepalive or watch; of Kubernetes: stream, pages, update, replace, fresh, apiserver, populate or replay; for overload: bare-list, bare-put, rewatch, busy or large-events; for storms: login, dial or visit; for incidents: batch, grant, role, user, standby, sessions or probe-watches; for changes of accounts: hold-watches or probe-reads")
	flag.IntVar(&s.connections, "connections", 10, "client connections")
	flag.IntVar(&s.callers, "callers", 100, "concurrent calls")
	flag.IntVar(&s.count, "count", 10000, "total number of calls; for watch: of puts")
	flag.IntVar(&s.keys, "keys", 10000, "number of different keys")
	flag.IntVar(&s.namespaces, "namespaces", 0, "number of namespaces, among which the keys are divided; 0: keys have none")
	flag.IntVar(&s.past, "past", 0, "for stream, pages, past-page and gets: read the objects as they were so many revisions ago")
	flag.IntVar(&s.valueBytes, "value", 256, "bytes of a value")
	flag.IntVar(&s.watchers, "watchers", 100, "watchers, for -op watch; for watch-grid: of each connection")
	flag.StringVar(&s.writes, "writes", "rare", "for -op watch-grid, with commas: rare, quiet, consecutive, burst (-callers puts at once), random (at -rate) or full (-count puts)")
	flag.StringVar(&s.writeTo, "write-to", "", "for -op watch-grid: the endpoint of the puts, if it is not that of the watches")
	flag.StringVar(&s.resume, "resume", "keys different", "for -op watch-resume: keys or prefixes, and equal or different revisions")
	flag.BoolVar(&s.previous, "previous", false, "for -op watch: events contain the previous value, as for Kubernetes")
	flag.StringVar(&s.prefix, "prefix", "/bench/keys/", "prefix of every key")
	flag.IntVar(&s.stride, "stride", 1, "key number n is n*stride+offset")
	flag.IntVar(&s.offset, "offset", 0, "see stride")
	flag.IntVar(&s.skip, "skip", 0, "number of random keys to skip, because an earlier run has used them")
	flag.Float64Var(&s.rate, "rate", 0, "calls per second; 0: no limit")
	flag.Float64Var(&s.seconds, "seconds", 0, "start calls for so long, instead of -count calls; not for watch")
	flag.StringVar(&s.servers, "servers", "", "process IDs of the servers, with commas, whose processor time is read before the first call")
	flag.StringVar(&s.workers, "workers", "", "like -servers, for kernel workers, which may have ended")
	flag.StringVar(&s.samples, "samples", "", "file for one line per call: scheduled start (ns since 1970) and latency (ns)")
	flag.IntVar(&s.batch, "batch", 128, "for -op batch and gets: operations in each Txn")
	flag.Int64Var(&s.lease, "lease", 0, "for -op batch: lease of the keys")
	flag.Int64Var(&s.ttl, "ttl", leaseSeconds, "for -op grant and standby: seconds to live of a lease")
	flag.StringVar(&s.probes, "probes", "read", "for -op standby, at each of several endpoints: livez, read, get, list, put, hasty_put, grant, ttl or renew, with commas")
	flag.IntVar(&s.renewers, "renewers", 0, "for -op standby: leases that are renewed three times per TTL; 0: one at each endpoint, continuously")
	flag.StringVar(&s.user, "user", "", "name:password")
	flag.StringVar(&s.cert, "cert", "", "file with a client certificate")
	flag.StringVar(&s.certKey, "key", "", "file with its key")
	flag.Parse()

	var result outcome
	switch s.operation {
	case "standby":
		standBy(s)
		return
	case "sessions":
		holdSessions(s)
		return
	case "probe-watches":
		probeWatches(s)
		return
	case "hold-watches":
		holdWatches(s)
		return
	case "probe-reads":
		probeReads(s)
		return
	case "watch":
		result = fanOut(s, connectNow(s))
	case "gateway-watch":
		result = gatewayFanOut(s, connectNow(s))
	case "watch-grid":
		result = watchGrid(s)
	case "watch-resume":
		result = resumeWatches(s, connectNow(s))
	case "populate":
		result = populate(s)
	case "replay":
		result = replay(s)
	case "mixed":
		clients := connectNow(s)
		result = measure(s, func() outcome { return mixedLoad(s, clients) })
	case "busy":
		result = busyConnection(s, connectNow(s)[0])
	case "large-events":
		result = largeEvents(s, connectNow(s))
	default:
		clients := connectNow(s)
		call := prepare(s, clients[0])
		result = measure(s, func() outcome { return drive(s, clients, call) })
	}
	result.Operation = s.operation
	line, err := json.Marshal(result)
	stopOn(err)
	fmt.Println(string(line))
	if result.Failed > 0 {
		os.Exit(1)
	}
}

// tlsConfig returns nil for an endpoint without TLS.
func (s settings) tlsConfig() *tls.Config {
	if !strings.HasPrefix(s.endpoint, "https://") {
		return nil
	}
	secure := &tls.Config{InsecureSkipVerify: true}
	if s.cert != "" {
		pair, err := tls.LoadX509KeyPair(s.cert, s.certKey)
		stopOn(err)
		secure.Certificates = []tls.Certificate{pair}
	}
	return secure
}

func connect(s settings) []*clientv3.Client {
	secure := s.tlsConfig()
	name, password, _ := strings.Cut(s.user, ":")
	clients := make([]*clientv3.Client, s.connections)
	for i := range clients {
		client, err := clientv3.New(clientv3.Config{
			Endpoints:          []string{s.endpoint},
			DialTimeout:        10 * time.Second,
			MaxCallRecvMsgSize: 1 << 30,
			TLS:                secure,
			Username:           name,
			Password:           password,
		})
		stopOn(err)
		clients[i] = client
	}
	return clients
}

// connectNow returns clients whose handshakes are complete, so that the first calls do not include them.
func connectNow(s settings) []*clientv3.Client {
	clients := connect(s)
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	for _, client := range clients {
		client.ActiveConnection().Connect()
	}
	for _, client := range clients {
		connection := client.ActiveConnection()
		// After a failure the calls report its cause.
		for state := connection.GetState(); state == connectivity.Idle || state == connectivity.Connecting; state = connection.GetState() {
			if !connection.WaitForStateChange(ctx, state) {
				stopOn(fmt.Errorf("no connection to %s", s.endpoint))
			}
		}
	}
	return clients
}

// measure adds processor times to the outcome of a run.
func measure(s settings, run func() outcome) outcome {
	servers, mainThreads := serverSeconds(s), mainThreadSeconds(s)
	workers := map[int]float64{}
	for _, pid := range processIDs(s.workers) {
		var used unix.Timespec
		if unix.ClockGettime(processClock(pid), &used) == nil {
			workers[pid] = time.Duration(used.Nano()).Seconds()
		}
	}
	before := clockSeconds(unix.CLOCK_PROCESS_CPUTIME_ID)
	result := run()
	result.ClientCPU, result.ServerCPU = clockSeconds(unix.CLOCK_PROCESS_CPUTIME_ID)-before, servers
	result.MainCPU, result.WorkerCPU = mainThreads, workers
	return result
}

func serverSeconds(s settings) (seconds float64) {
	for _, pid := range processIDs(s.servers) {
		seconds += clockSeconds(processClock(pid))
	}
	return seconds
}

// mainThreadSeconds reads /proc, because a process may not read the clock of another's thread.
func mainThreadSeconds(s settings) (seconds float64) {
	for _, pid := range processIDs(s.servers) {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid))
		stopOn(err)
		used, err := strconv.ParseInt(strings.Fields(string(text))[0], 10, 64)
		stopOn(err)
		seconds += time.Duration(used).Seconds()
	}
	return seconds
}

func processIDs(list string) (pids []int) {
	for _, text := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' }) {
		pid, err := strconv.Atoi(text)
		stopOn(err)
		pids = append(pids, pid)
	}
	return pids
}

// processClock returns what clock_getcpuclockid returns on Linux.
func processClock(pid int) int32 {
	return int32(^pid<<3 | 2)
}

func clockSeconds(clock int32) float64 {
	var now unix.Timespec
	stopOn(unix.ClockGettime(clock, &now))
	return time.Duration(now.Nano()).Seconds()
}

// awaitTurn returns the time from which the latency of call number n counts. With a rate, that is its scheduled start,
// for which it waits.
func (s settings) awaitTurn(start time.Time, n int) time.Time {
	if s.rate == 0 {
		return time.Now()
	}
	due := start.Add(time.Duration(float64(n) / s.rate * float64(time.Second)))
	time.Sleep(time.Until(due))
	return due
}

func (s settings) isOver(start time.Time, n int) bool {
	if s.seconds > 0 {
		return n > 0 && time.Since(start).Seconds() >= s.seconds
	}
	return n >= s.count
}

func (s settings) key(n int) string {
	prefix := s.prefix
	if s.namespaces > 0 {
		prefix += fmt.Sprintf(namespacePrefix, n%s.namespaces)
	}
	return fmt.Sprintf("%s%08d", prefix, n%s.keys*s.stride+s.offset)
}

// noiseBytes is more than a compressor's window, so that it finds no repetition.
const noiseBytes = 16 << 20

// randomKey returns the key for each call. The random order is the same in every run.
func (s settings) randomKey() func(n int) string {
	order := rand.New(rand.NewSource(1)).Perm(s.keys)
	return func(n int) string { return s.key(order[(n+s.skip)%s.keys]) }
}

// prepare returns the operation that -op names.
func prepare(s settings, first *clientv3.Client) operation {
	if fill := fillOperation(s); fill != nil {
		return fill
	}
	if flood := floodOperation(s); flood != nil {
		return flood
	}
	if inJSON := gatewayOperation(s, first); inJSON != nil {
		return inJSON
	}
	value := strings.Repeat("v", s.valueBytes)
	drawn := s.randomKey()
	switch s.operation {
	case "noise": // like put, but no value can be compressed or resembles its neighbours
		noise := make([]byte, s.valueBytes+noiseBytes)
		rand.New(rand.NewSource(1)).Read(noise)
		text := string(noise)
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			start := n * s.valueBytes % noiseBytes
			_, err := c.Put(ctx, drawn(n), text[start:start+s.valueBytes])
			return err
		}
	case "put":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			_, err := c.Put(ctx, drawn(n), value)
			return err
		}
	case "fill":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			_, err := c.Put(ctx, s.key(n), value)
			return err
		}
	case "get":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			_, err := c.Get(ctx, drawn(n))
			return err
		}
	case "sget":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			_, err := c.Get(ctx, drawn(n), clientv3.WithSerializable())
			return err
		}
	case "txn":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			k := drawn(n)
			present := clientv3.Compare(clientv3.CreateRevision(k), ">", 0)
			_, err := c.Txn(ctx).If(present).Then(clientv3.OpPut(k, value)).Else(clientv3.OpGet(k)).Commit()
			return err
		}
	case "gets":
		past := clientv3.WithRev(pastRevision(s, first))
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			gets := make([]clientv3.Op, s.batch)
			for i := range gets {
				gets[i] = clientv3.OpGet(drawn(n*s.batch+i), past)
			}
			return errorOf(c.Txn(ctx).Then(gets...).Commit())
		}
	case "past-page":
		past := clientv3.WithRev(pastRevision(s, first))
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			answer, err := c.Get(ctx, s.prefix, clientv3.WithPrefix(), past, clientv3.WithLimit(pageKeys))
			if err == nil && answer.Count != int64(s.keys) {
				return fmt.Errorf("counted %d keys instead of %d", answer.Count, s.keys)
			}
			return err
		}
	case "list":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			answer, err := c.Get(ctx, s.prefix, clientv3.WithPrefix())
			if err == nil && len(answer.Kvs) != s.keys {
				return fmt.Errorf("listed %d keys instead of %d", len(answer.Kvs), s.keys)
			}
			return err
		}
	case "relist", "relist-keys":
		options := []clientv3.OpOption{clientv3.WithPrefix()}
		if s.operation == "relist-keys" {
			options = append(options, clientv3.WithKeysOnly())
		}
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			if _, err := c.Put(ctx, drawn(n), value); err != nil {
				return err
			}
			_, err := c.Get(ctx, s.prefix, options...)
			return err
		}
	case "keepalive":
		leases := grantLeases(first)
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			_, err := c.KeepAliveOnce(ctx, leases[n%len(leases)])
			return err
		}
	}
	return kubernetesOperation(s, first)
}

func grantLeases(client *clientv3.Client) []clientv3.LeaseID {
	leases := make([]clientv3.LeaseID, leaseCount)
	for i := range leases {
		granted, err := client.Grant(context.Background(), leaseSeconds)
		stopOn(err)
		leases[i] = granted.ID
	}
	return leases
}

// sample is one call: its scheduled start in ns since 1970, and its latency from then in ns.
type sample struct{ due, took int64 }

// drive makes calls from several goroutines, each of which takes the next number. With a rate, each call has a
// scheduled start, and the latency includes the time until a goroutine is free. Otherwise a stalled server would receive
// fewer calls, and the stall would hardly show in the latencies.
func drive(s settings, clients []*clientv3.Client, call operation) outcome {
	var next, failed int64
	var firstFail atomic.Value
	latencies := make([][]time.Duration, s.callers)
	samples := make([][]sample, s.callers)
	var callers sync.WaitGroup
	start := time.Now()
	for i := 0; i < s.callers; i++ {
		callers.Add(1)
		go func(i int) {
			defer callers.Done()
			client := clients[i%len(clients)]
			for {
				n := int(atomic.AddInt64(&next, 1)) - 1
				if s.isOver(start, n) {
					return
				}
				began := s.awaitTurn(start, n)
				ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
				err := call(ctx, client, n)
				took := time.Since(began)
				latencies[i] = append(latencies[i], took)
				if s.samples != "" {
					samples[i] = append(samples[i], sample{began.UnixNano(), took.Nanoseconds()})
				}
				cancel()
				if err != nil && atomic.AddInt64(&failed, 1) == 1 {
					firstFail.Store(err.Error())
				}
			}
		}(i)
	}
	callers.Wait()
	result := summarize(latencies, time.Since(start))
	if s.samples != "" {
		stopOn(writeSamples(s.samples, samples))
	}
	result.Failed = failed
	if text, ok := firstFail.Load().(string); ok {
		result.FirstFail = text
	}
	return result
}

// fanOut makes count puts, each of which all watchers receive. A value begins with the time at which it was due, from
// which the watchers compute the latency of the event. The rate is that of delivered events.
func fanOut(s settings, clients []*clientv3.Client) outcome {
	ctx, cancel := context.WithTimeout(context.Background(), fanoutTimeout)
	defer cancel()
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithCreatedNotify()}
	if s.previous {
		options = append(options, clientv3.WithPrevKV())
	}
	latencies := make([][]time.Duration, s.watchers)
	var created, finished sync.WaitGroup
	for i := 0; i < s.watchers; i++ {
		created.Add(1)
		finished.Add(1)
		events := clients[i%len(clients)].Watch(ctx, s.prefix, options...)
		go func(i int, events clientv3.WatchChan) {
			defer finished.Done()
			for response := range events {
				if response.Created {
					created.Done()
				}
				stopOn(response.Err())
				now := time.Since(epoch)
				for _, event := range response.Events {
					sent := time.Duration(binary.BigEndian.Uint64(event.Kv.Value))
					latencies[i] = append(latencies[i], now-sent)
				}
				if len(latencies[i]) >= s.count {
					return
				}
			}
		}(i, events)
	}
	created.Wait()
	return measureFanOut(ctx, s, clients, &finished, latencies)
}

// measureFanOut makes the puts, and waits until the watchers have filled in their latencies.
func measureFanOut(ctx context.Context, s settings, clients []*clientv3.Client, finished *sync.WaitGroup, latencies [][]time.Duration) outcome {
	var took time.Duration
	used := measure(s, func() outcome {
		start := time.Now()
		putAll(ctx, s, clients, epoch)
		finished.Wait()
		took = time.Since(start)
		return outcome{}
	})
	for i, seen := range latencies {
		if len(seen) != s.count {
			stopOn(fmt.Errorf("watcher %d saw %d of %d events", i, len(seen), s.count))
		}
	}
	result := summarize(latencies, took)
	result.Calls, result.ClientCPU, result.ServerCPU = s.count, used.ClientCPU, used.ServerCPU
	result.MainCPU, result.WorkerCPU = used.MainCPU, used.WorkerCPU
	return result
}

func putAll(ctx context.Context, s settings, clients []*clientv3.Client, began time.Time) {
	var next int64
	var callers sync.WaitGroup
	start := time.Now()
	for i := 0; i < s.callers; i++ {
		callers.Add(1)
		go func(i int) {
			defer callers.Done()
			value := make([]byte, 8+s.valueBytes)
			for n := int(atomic.AddInt64(&next, 1)) - 1; n < s.count; n = int(atomic.AddInt64(&next, 1)) - 1 {
				binary.BigEndian.PutUint64(value, uint64(s.awaitTurn(start, n).Sub(began)))
				_, err := clients[i%len(clients)].Put(ctx, s.key(n), string(value))
				stopOn(err)
			}
		}(i)
	}
	callers.Wait()
}

func summarize(latencies [][]time.Duration, took time.Duration) outcome {
	began := time.Now().Add(-took)
	var all []time.Duration
	for _, some := range latencies {
		all = append(all, some...)
	}
	sort.Slice(all, func(i, j int) bool { return all[i] < all[j] })
	count := len(all)
	at := func(permille int) float64 {
		if count == 0 {
			return 0
		}
		return float64(all[(count*permille-1)/1000].Microseconds()) / 1000
	}
	return outcome{
		Count: count, Calls: count, Seconds: took.Seconds(), Rate: float64(count) / took.Seconds(),
		P50: at(500), P99: at(990), P999: at(999), Max: at(1000), Began: began.UnixNano(),
	}
}

func writeSamples(path string, samples [][]sample) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	out := bufio.NewWriter(file)
	for _, some := range samples {
		for _, one := range some {
			fmt.Fprintln(out, one.due, one.took)
		}
	}
	if err := out.Flush(); err != nil {
		return err
	}
	return file.Close()
}

func stopOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "loadgen:", err)
		os.Exit(2)
	}
}
