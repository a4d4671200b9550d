module conuredb

go 1.27
