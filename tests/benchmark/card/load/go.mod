module sluice.tests/load

go 1.27.0
