package main

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// now returns the wall clock in nanoseconds, which the processes of writer and watchers share.
func now() uint64 { return uint64(time.Now().UnixNano()) }

type latencies struct {
	sync.Mutex
	all []time.Duration
}

func (l *latencies) since(start uint64) {
	l.Lock()
	defer l.Unlock()
	l.all = append(l.all, time.Duration(now()-start))
}

// wait returns the latencies when there are as many as expected, or after lateMax.
func (l *latencies) wait(expected int) []time.Duration {
	for end := time.Now().Add(lateMax); ; {
		time.Sleep(10 * time.Millisecond)
		l.Lock()
		all := l.all
		l.Unlock()
		if len(all) >= expected || time.Now().After(end) {
			return all
		}
	}
}

// round has the latencies of one side in one round.
type round struct{ puts, events []time.Duration }

func percentileMs(latencies []time.Duration, percent int) float64 {
	return slices.Sorted(slices.Values(latencies))[len(latencies)*percent/100].Seconds() * 1000
}

// cell returns the median, the smallest and the largest value.
func cell(values []float64) string {
	if len(values) == 0 {
		return ""
	}
	sorted := slices.Sorted(slices.Values(values))
	return fmt.Sprintf("%.2f (%.2f-%.2f)", sorted[len(sorted)/2], sorted[0], sorted[len(sorted)-1])
}

// report prints a table in Markdown. A ratio compares the two sides of one round.
func report(sides [2]side, results [2][]round) {
	fmt.Printf("| ms | %s | %s | ratio |\n|---|---|---|---|\n", sides[0].name, sides[1].name)
	row := func(name string, percent int, of func(round) []time.Duration) {
		var values [2][]float64
		for turn, rounds := range results {
			for _, round := range rounds {
				if len(of(round)) > 0 {
					values[turn] = append(values[turn], percentileMs(of(round), percent))
				}
			}
		}
		var ratios []float64
		for number := range min(len(values[0]), len(values[1])) {
			ratios = append(ratios, values[1][number]/values[0][number])
		}
		fmt.Printf("| %s, p%d | %s | %s | %s |\n", name, percent, cell(values[0]), cell(values[1]), cell(ratios))
	}
	for _, percent := range []int{50, 99} {
		row("put", percent, func(r round) []time.Duration { return r.puts })
	}
	for _, percent := range []int{50, 99} {
		row("put to event", percent, func(r round) []time.Duration { return r.events })
	}
}
