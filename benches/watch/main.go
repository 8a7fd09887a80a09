// Measures watches of a running PrkDB node or etcd member, with the same gRPC client for both.
//
//	go run . -prkdb 127.0.0.1:9090 -etcd 127.0.0.1:2379
//	go run . -prkdb 127.0.0.1:9090 -rate 10000 -prefixes 100 -watchers 100 -exchange -place idle
//
// With two servers it compares them. With one it compares puts without and with watchers. The two sides alternate.
// Puts start at a fixed rate, whether earlier ones are answered or not. Each watcher has a connection of its own.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"time"
)

// Answers and events that arrive later than this after the last put count as missing.
const lateMax = 500 * time.Millisecond

var (
	prkdb    = flag.String("prkdb", "", "address of a PrkDB node")
	etcd     = flag.String("etcd", "", "address of an etcd member")
	rate     = flag.Int("rate", 1000, "puts a second")
	seconds  = flag.Int("seconds", 1, "duration of one side in one round")
	rounds   = flag.Int("rounds", 21, "number of rounds")
	prefixes = flag.Int("prefixes", 1, "prefixes that are written in turn")
	watchers = flag.Int("watchers", 1, "how many of the prefixes are watched")
	exchange = flag.Bool("exchange", false, "send PrkDB's puts over one stream, as its own client does")
	place    = flag.String("place", "writer",
		"process of the watchers: that of the writer, their own, or their own with idle priority (writer, own, idle)")
	isChild = flag.Bool("child", false, "internal: be the process of the watchers")
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// side is one column of the comparison.
type side struct {
	name string
	server
	watchers int
}

func (s side) expectedEvents() int { return *rate * *seconds * s.watchers / *prefixes }

// watchHere starts the watchers. The returned function waits for their last events.
func (s side) watchHere(ctx context.Context) func() []time.Duration {
	var events latencies
	for number := range s.watchers {
		s.watch(ctx, number, &events)
	}
	return func() []time.Duration { return events.wait(s.expectedEvents()) }
}

// watchInChild is watchHere in another process, so that watchers share no scheduler or garbage collector with the writer.
func (s side) watchInChild() func() []time.Duration {
	program, err := os.Executable()
	check(err)
	words := append([]string{program}, os.Args[1:]...)
	words = append(words, "-child", fmt.Sprint("-watchers=", s.watchers))
	if *place == "idle" {
		words = append([]string{"chrt", "--idle", "0"}, words...)
	}
	child := exec.Command(words[0], words[1:]...)
	child.Stderr = os.Stderr
	input, err := child.StdinPipe()
	check(err)
	output, err := child.StdoutPipe()
	check(err)
	check(child.Start())
	replies := json.NewDecoder(output)
	check(replies.Decode(new(string)))
	return func() (events []time.Duration) {
		check(input.Close())
		check(replies.Decode(&events))
		check(child.Wait())
		return events
	}
}

// serveParent watches until the parent closes stdin, and prints the latencies.
func (s side) serveParent() {
	finish, replies := s.watchHere(context.Background()), json.NewEncoder(os.Stdout)
	check(replies.Encode("watching"))
	_, err := io.Copy(io.Discard, os.Stdin)
	check(err)
	check(replies.Encode(finish()))
}

// measure runs one side once. It ends the program if an answer or event is missing.
func (s side) measure() round {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var finish func() []time.Duration
	if *place == "writer" {
		finish = s.watchHere(ctx)
	} else {
		finish = s.watchInChild()
	}
	var puts latencies
	put, count, first := s.putter(ctx, &puts), *rate**seconds, time.Now()
	for number := range count {
		time.Sleep(time.Until(first.Add(time.Duration(number) * time.Second / time.Duration(*rate))))
		value, start := make([]byte, 100), now()
		binary.BigEndian.PutUint64(value, start)
		put(fmt.Appendf(nil, "p%d:%d", number%*prefixes, number%1000), value, start)
	}
	result := round{puts: puts.wait(count), events: finish()}
	if len(result.puts) != count || len(result.events) != s.expectedEvents() {
		log.Fatalf("%s: %d of %d answers, %d of %d events", s.name, len(result.puts), count, len(result.events),
			s.expectedEvents())
	}
	return result
}

func main() {
	flag.Parse()
	ours, theirs := side{"PrkDB", server{*prkdb, false}, *watchers}, side{"etcd", server{*etcd, true}, *watchers}
	switch {
	case *prkdb == "" && *etcd == "":
		log.Fatal("name a server, with -prkdb or -etcd")
	case *place != "writer" && *place != "own" && *place != "idle":
		log.Fatal("-place is writer, own or idle")
	case *place != "writer" && *prkdb != "" && *etcd != "":
		log.Fatal("-place needs a single server")
	case *rounds < 1 || *rate < 1 || *seconds < 1 || *watchers > *prefixes:
		log.Fatal("-rounds, -rate and -seconds must be positive, and -watchers at most -prefixes")
	}
	sides := [2]side{theirs, ours}
	if *prkdb == "" || *etcd == "" {
		only := ours
		if *prkdb == "" {
			only = theirs
		}
		if *isChild {
			only.serveParent()
			return
		}
		sides = [2]side{{"no watcher", only.server, 0}, {"with watchers", only.server, *watchers}}
	}
	var results [2][]round
	for number := range *rounds {
		for _, turn := range []int{number % 2, 1 - number%2} {
			results[turn] = append(results[turn], sides[turn].measure())
		}
	}
	report(sides, results)
}
