package main

import (
	"math"
	"strings"
	"testing"
)

func TestOnlyTheTargetTurnsIsJudged(t *testing.T) {
	for _, example := range []struct {
		goal    *goal
		values  map[string]float64
		verdict string
	}{
		{&fewRefusals, map[string]float64{"stele": 30, "turns": 0}, "met"},
		{&fewRefusals, map[string]float64{"turns": 1}, "MISSED"},
		{&fewRefusals, map[string]float64{"turns": math.NaN()}, "MISSED"},
		{&fewRefusals, map[string]float64{"stele": 30}, ""},
		{&mostOfTheRate, map[string]float64{"stele": 10, "turns": 7}, "met"},
		{&mostOfTheRate, map[string]float64{"stele": 200, "turns": 100}, "MISSED"},
		{&mostOfTheRate, map[string]float64{"turns": 100}, "not"},
	} {
		var found findings
		for name, value := range example.values {
			found.add(name, "row", "", []float64{value}).goal = example.goal
		}

		lines, err := found.judge("race")
		verdict, _, _ := strings.Cut(lines, " ")
		if verdict != example.verdict || (err != nil) != (verdict == "MISSED") {
			t.Errorf("%v, %s: %q, %v", example.values, example.goal.text, lines, err)
		}
	}
}
