// What a row and a group of rows are, and how the options select them.

package main

import (
	"regexp"
	"slices"
)

// A group's rows run in order on one fresh cluster, and share the data that setup writes.
type group struct {
	name string
	// The group runs only with --all.
	isOptional bool
	hasTLS     bool
	// Zero for the number of --members.
	members int
	// For the servers, which otherwise have their default options.
	flags []string
	setup func(c *cluster)
	rows  []row
}

// A row is a fixed number of operations, which some concurrent clients share.
type row struct {
	name         string
	ops, clients int
	work         work
	// The row is not one of the core rows.
	isAdded bool
	// A physical compaction follows, and a second, added row has the costs of both.
	hasCompaction bool
	// The members' idle CPU time is what the row measures, so it is not subtracted.
	isIdle bool
	// The costs are those of the commands that the row runs, and not the members'.
	isOfCommand bool
}

// A work prepares a row of that many operations, and returns the operation. Only the operations
// are measured.
type work func(c *cluster, ops int) operation

// An operation makes the calls with this number, from 0 on, and checks their answers.
type operation func(i int)

// The geometric mean covers the core rows. It is comparable between commits only as long as their
// names and their work stay the same, so a new row is always an added one.
const coreRows = 87

func core(name string, ops, clients int, w work) row {
	return row{name: name, ops: ops, clients: clients, work: w}
}

func added(name string, ops, clients int, w work) row {
	r := core(name, ops, clients, w)
	r.isAdded = true
	return r
}

// andCompact is for deletions, because etcd pays much of their cost in the next compaction. That
// compaction must find no older history, so only rows with a compaction may precede such a row.
func (r row) andCompact() row {
	r.hasCompaction = true
	return r
}

func (r row) whileIdle() row {
	r.isIdle = true
	return r
}

func (r row) ofCommand() row {
	r.isOfCommand = true
	return r
}

// names returns the full names of the row's results: its own, and the one with the compaction.
func (r row) names(g group) []string {
	name := g.name + "/" + r.name
	if r.hasCompaction {
		return []string{name, name + "-and-compact"}
	}
	return []string{name}
}

// selectRows keeps the rows of which a name matches, and drops the groups that have none.
func selectRows(groups []group, pattern *regexp.Regexp, wantsOptional bool) []group {
	var selected []group
	for _, g := range groups {
		var rows []row
		for _, r := range g.rows {
			if slices.ContainsFunc(r.names(g), pattern.MatchString) {
				rows = append(rows, r)
			}
		}
		g.rows = rows
		if len(rows) > 0 && (wantsOptional || !g.isOptional) {
			selected = append(selected, g)
		}
	}
	return selected
}
