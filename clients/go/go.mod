module conuredb

go 1.23
