module sluice.tests/load

go 1.26.0
